"""The command line of the simulator: ``python -m sim``.

The exit code is 0 if all expectations and invariants held, 1 if one failed, 2 for a bad argument or
an unreadable file, and 130 after Ctrl-C.
"""

from __future__ import annotations

import argparse
import json
import sys
from functools import partial
from pathlib import Path
from typing import Final

from attrs import evolve

from protocol.recording import RecordingError
from sim import bench, replay
from sim.generators import cluster
from sim.plan import command as plan
from sim.scenario import loader, play, report, writer
from sim.scenario.scenario import MAX_NODES
from sim.search import coverage, determinism, fuzz, shrink, sweep, workers
from sim.timeline import command as timeline
from sim.timeline.story import Story
from sim.world.trace import Trace, first_divergence

_NAME_HELP: Final = "a scenario file, or the bare name of one in configs/scenarios/"


def _duration(text: str) -> int:
    try:
        return loader.duration(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _positive(text: str) -> int:
    if not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"expected a whole number above 0, got {text!r}")
    return int(text)


def _nodes(text: str) -> int:
    if not 2 <= _positive(text) <= MAX_NODES:
        raise argparse.ArgumentTypeError(
            f"expected 2 to {MAX_NODES} nodes, got {text}; for a single node, use --profile one"
        )
    return int(text)


def _scenario(arguments: argparse.Namespace) -> int:
    scenario = loader.load(loader.find(arguments.name))
    if arguments.seed is not None and arguments.seed != scenario.seed:
        # Drop the digest in the file, because it holds only for the seed in the file.
        scenario = evolve(scenario, seed=arguments.seed, digest="")
    keep_trace = arguments.trace is not None
    story = Story()
    on_step = story.step if arguments.html else None
    outcome = play.play(scenario, trace=Trace(keep_trace), until=arguments.until, on_step=on_step)
    if arguments.html:
        timeline.write(timeline.of_scenario(story, outcome), arguments.html)
    if keep_trace:
        Path(arguments.trace).write_text("\n".join(outcome.trace.lines) + "\n", encoding="utf-8")
    if arguments.json:
        print(json.dumps(_as_json(outcome), ensure_ascii=False))
    else:
        print("\n".join(report.lines(outcome)))
    return 0 if outcome.held else 1


def _as_json(outcome: play.Outcome) -> dict[str, object]:
    return {
        "title": outcome.scenario.title,
        "seed": outcome.scenario.seed,
        "held": outcome.held,
        "broken": outcome.broken,
        "expectations": [
            {"text": f.text, "held": f.held, "found": f.found} for f in outcome.findings
        ],
        "digest": outcome.digest,
        "events": outcome.events,
        "story": [
            {
                "at_us": t.at,
                "node": t.node,
                "database": t.database,
                "event": t.event,
                "because": t.because,
                "invariant": t.invariant,
            }
            for t in outcome.story
        ],
    }


def _diff(arguments: argparse.Namespace) -> int:
    try:
        left, right = (
            Path(name).read_text(encoding="utf-8").splitlines()
            for name in (arguments.left, arguments.right)
        )
    except OSError as error:
        print(f"{error.filename}: {error.strerror}", file=sys.stderr)
        return 2
    divergence = first_divergence(left, right)
    print(divergence or "the traces are the same")
    return 1 if divergence else 0


def _replay(arguments: argparse.Namespace) -> int:
    replayed = replay.Replay(print, arguments.story, arguments.until)
    try:
        replayed.run(Path(arguments.where))
    except replay.Diverged as diverged:
        print(f"{replayed.steps} steps match, then the replay diverges\n{diverged}")
        return 1
    except (RecordingError, OSError) as error:
        print(f"{arguments.where}: {error}", file=sys.stderr)
        return 2
    print(
        f"segments: {replayed.segments}, steps: {replayed.steps}; every effect is the "
        "one recorded, byte for byte"
    )
    return 0


def _timeline(arguments: argparse.Namespace) -> int:
    page = timeline.of_recordings(arguments.places, arguments.database, dict(arguments.name))
    timeline.write(page, arguments.html)
    print(f"Open {arguments.html} in a browser. Events: {len(page.rows):,}.")
    return 0


def _fuzz(arguments: argparse.Namespace) -> int:
    if arguments.nodes and arguments.profile not in fuzz.SIZED:
        print(
            f"--nodes: only the profiles {', '.join(fuzz.SIZED)} accept it, "
            f"and {arguments.profile} does not",
            file=sys.stderr,
        )
        return 2
    result = fuzz.run(
        range(arguments.first, arguments.first + arguments.seeds),
        arguments.jobs,
        Path(arguments.save),
        lambda text: print(text, flush=True),
        partial(
            fuzz.scenario,
            profile=arguments.profile,
            nodes=arguments.nodes,
            kinds=tuple(arguments.kind),
        ),
        arguments.coverage,
    )
    if arguments.coverage:
        print("\n".join(coverage.lines(result.paths)))
    if result.interrupted:
        return 130
    return 1 if result.failures else 0


def _corpus(_arguments: argparse.Namespace) -> int:
    paths = list(loader.stored().values())
    failures = 0
    for path in paths:
        outcome = play.play(loader.load(path))
        if outcome.failure:
            failures += 1
            print(
                f"{path.stem}: {outcome.failure}\n  replay: python -m sim scenario {path.stem}",
                flush=True,
            )
    print(f"{len(paths)} stored scenarios, {failures} failures")
    return 1 if failures else 0


def _same(arguments: argparse.Namespace) -> int:
    path = loader.find(arguments.name)
    loader.load(path)
    divergence = determinism.divergence(path)
    print(divergence or "both processes produced identical traces")
    return 1 if divergence else 0


def _shrink(arguments: argparse.Namespace) -> int:
    path = loader.find(arguments.name)
    smaller = shrink.shrink(
        loader.load(path), lambda text: print(text, flush=True), arguments.plays
    )
    target = Path(arguments.save) if arguments.save else path.with_suffix(".small.yaml")
    target.write_text(writer.dumps(smaller), encoding="utf-8")
    print(writer.dumps(smaller), end="")
    print(f"replay: python -m sim scenario {target}")
    return 0


def _sweep(arguments: argparse.Namespace) -> int:
    scenario = loader.load(loader.find(arguments.name))
    played = failures = 0
    for victim, number, effect, outcome in sweep.sweep(scenario):
        played += 1
        if not outcome.held:
            failures += 1
            path = Path(arguments.save) / f"{Path(arguments.name).stem}-{victim}-{number}.yaml"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(writer.dumps(outcome.scenario), encoding="utf-8")
            print(f"{victim} killed at effect {number} ({effect}): {outcome.broken}", flush=True)
            print(f"  replay: python -m sim scenario {path}", flush=True)
    print(f"{played} runs, a victim killed at each effect; {failures} failures")
    return 1 if failures else 0


def _bench(arguments: argparse.Namespace) -> int:
    results = bench.best(arguments.seed)
    print(json.dumps(bench.as_json(results)) if arguments.json else "\n".join(bench.lines(results)))
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m sim", description="The deterministic simulator."
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")

    scenario_parser = commands.add_parser("scenario", help="run a scenario and print what happens")
    scenario_parser.add_argument("name", help=_NAME_HELP)
    scenario_parser.add_argument(
        "--seed", type=int, help="use this seed instead of the one in the scenario"
    )
    scenario_parser.add_argument(
        "--trace", metavar="FILE", help="write every input and effect to FILE"
    )
    scenario_parser.add_argument(
        "--until",
        type=_duration,
        metavar="TIME",
        help="stop at this simulated time, e.g. 12s, and skip the final checks",
    )
    scenario_parser.add_argument(
        "--json", action="store_true", help="print one JSON object instead of text"
    )
    scenario_parser.add_argument(
        "--html", type=Path, metavar="FILE", help="write a timeline to FILE too"
    )
    scenario_parser.set_defaults(run=_scenario)

    timeline_parser = commands.add_parser(
        "timeline", help="show the recordings of nodes as one page"
    )
    timeline.arguments(timeline_parser)
    timeline_parser.set_defaults(run=_timeline)

    plan_parser = commands.add_parser(
        "plan", prog="torpor plan", help="estimate the machines for a load"
    )
    plan.arguments(plan_parser)
    plan_parser.set_defaults(run=partial(plan.run, echo=print))

    replay_parser = commands.add_parser(
        "replay", help="replay a node's flight recording through the engine"
    )
    replay_parser.add_argument(
        "where",
        metavar="FILE",
        help="a .rec file, or a directory of them, such as recorder/ in a node's data directory",
    )
    replay_parser.add_argument(
        "--story",
        action="store_true",
        help="print every decision, with its time since the recording began",
    )
    replay_parser.add_argument(
        "--until",
        type=_positive,
        default=0,
        metavar="N",
        help="stop after N steps, and print the last one in full",
    )
    replay_parser.set_defaults(run=_replay)

    fuzz_parser = commands.add_parser("fuzz", help="run generated scenarios, one for each seed")
    fuzz_parser.add_argument(
        "--seeds", type=_positive, default=1000, help="how many seeds to run (default: 1000)"
    )
    fuzz_parser.add_argument(
        "--first", type=int, default=1, metavar="SEED", help="the first seed (default: 1)"
    )
    fuzz_parser.add_argument(
        "--jobs", type=_positive, default=1, help="how many processes run seeds (default: 1)"
    )
    fuzz_parser.add_argument(
        "--profile",
        choices=fuzz.PROFILES,
        default="mixed",
        help="the generator of the scenarios (default: mixed)",
    )
    fuzz_parser.add_argument(
        "--nodes",
        type=_nodes,
        default=0,
        metavar="N",
        help=f"the number of nodes, from 2 to {MAX_NODES} (default: chosen by each seed)",
    )
    fuzz_parser.add_argument(
        "--kind",
        choices=tuple(cluster.KINDS),
        action="append",
        default=[],
        help="inject only this kind of fault into clusters; may be repeated",
    )
    fuzz_parser.add_argument(
        "--coverage",
        action="store_true",
        help="count the rare paths taken, and list those never taken",
    )
    fuzz_parser.add_argument(
        "--save",
        metavar="DIR",
        default="failures",
        help="the directory for failing scenarios (default: failures)",
    )
    fuzz_parser.set_defaults(run=_fuzz)

    corpus_parser = commands.add_parser(
        "corpus", help="run all of configs/scenarios and configs/corpus"
    )
    corpus_parser.set_defaults(run=_corpus)

    shrink_parser = commands.add_parser(
        "shrink", help="minimize a failing scenario, keeping the same failure"
    )
    shrink_parser.add_argument("name", help=_NAME_HELP)
    shrink_parser.add_argument(
        "--plays",
        type=_positive,
        default=shrink.PLAYS,
        help=f"the most runs to try (default: {shrink.PLAYS})",
    )
    shrink_parser.add_argument(
        "--save",
        metavar="FILE",
        help="the file for the result (default: NAME.small.yaml beside the original)",
    )
    shrink_parser.set_defaults(run=_shrink)

    sweep_parser = commands.add_parser(
        "sweep", help="kill rqlited, worker and node at each effect of a scenario"
    )
    sweep_parser.add_argument("name", help=_NAME_HELP)
    sweep_parser.add_argument(
        "--save",
        metavar="DIR",
        default=".",
        help="the directory for failing scenarios (default: the current one)",
    )
    sweep_parser.set_defaults(run=_sweep)

    bench_parser = commands.add_parser("bench", help="measure events per second on one core")
    bench_parser.add_argument("--json", action="store_true")
    bench_parser.add_argument("--seed", type=int, default=1)
    bench_parser.set_defaults(run=_bench)

    same_parser = commands.add_parser(
        "same", help="run a scenario in two processes, and show the first event that differs"
    )
    same_parser.add_argument("name", help=_NAME_HELP)
    same_parser.set_defaults(run=_same)

    diff_parser = commands.add_parser("diff", help="show where two traces diverge")
    diff_parser.add_argument("left")
    diff_parser.add_argument("right")
    diff_parser.set_defaults(run=_diff)
    return parser


def main(arguments: list[str] | None = None) -> int:
    parsed = _parser().parse_args(arguments)
    workers.tune_gc()
    try:
        return int(parsed.run(parsed))
    except (
        loader.ScenarioError,
        shrink.NothingToShrink,
        timeline.TimelineError,
        plan.PlanError,
    ) as error:
        print(error, file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    raise SystemExit(main())
