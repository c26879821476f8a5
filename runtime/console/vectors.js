// @ts-nocheck
// Shows the blobs of libSQL's vectors as numbers. runtime/sandbox/vectors/values.py describes their
// formats. SQL's vector_extract() is too slow for this, because a sort may call it for every row.

/** Matches the type of a column of vectors. Any bytes could be a vector, so only this makes them one. */
export const VECTOR_TYPE = /^(?:float(32|64|16|b16|8|1bit)|f(32|64|16|b16|8|1bit)_blob) *\( *(\d+) *\)$/;
export const TRAILER = 11; // At most this many bytes follow the elements of a vector.

const bfloat16 = (bits) => new Float32Array(Uint32Array.of(bits << 16).buffer)[0];

function float16(bits) {
  const [sign, exponent, fraction] = [bits >> 15 ? -1 : 1, (bits >> 10) & 31, (bits & 1023) / 1024];
  if (exponent === 31) return fraction ? NaN : sign * Infinity;
  return sign * (exponent ? (1 + fraction) * 2 ** (exponent - 15) : fraction * 2 ** -14);
}

/**
 * Returns the cell for a blob of `size` bytes in a column of this type, or undefined if the blob is
 * not such a vector. `head` has its first bytes, and `trailer` its last TRAILER bytes.
 */
export function vectorCell(type, size, head, trailer) {
  const [, long, short, digits] = VECTOR_TYPE.exec(type);
  const count = +digits;
  const [first, last] = [new DataView(head.buffer), new DataView(trailer.buffer)];
  const padding = -count & 3;
  const bitBytes = Math.ceil(count / 8) | 1;
  // Each format has the bits of an element, the size of the blob, its ending, and an element's value.
  const [bits, expected, ending, element] = {
    32: [32, 4 * count, [], (at) => first.getFloat32(4 * at, true)],
    64: [64, 8 * count + 1, [2], (at) => first.getFloat64(8 * at, true)],
    "1bit": [1, bitBytes + 2, [8 * (bitBytes + 1) - count, 3], (at) => ((head[at >> 3] >> (at & 7)) & 1 ? 1 : -1)],
    8: [8, count + padding + TRAILER, [padding, 4], (at) => last.getFloat32(0, true) * head[at] + last.getFloat32(4, true)],
    16: [16, 2 * count + 1, [5], (at) => float16(first.getUint16(2 * at, true))],
    b16: [16, 2 * count + 1, [6], (at) => bfloat16(first.getUint16(2 * at, true))],
  }[long ?? short];
  if (size !== expected || ending.some((byte, at) => trailer.at(at - ending.length) !== byte)) return undefined;
  const length = Math.min(count, Math.floor((8 * head.length) / bits));
  const numbers = Array.from({ length }, (_, at) => +element(at).toPrecision(6));
  return { type: "vector", cut: length < count, text: `[${numbers}${length < count ? "" : "]"}` };
}
