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
    keep = arguments.trace is not None
    story = Story()
    on_step = story.step if arguments.html else None
    outcome = play.play(scenario, trace=Trace(keep), until=arguments.until, on_step=on_step)
    if arguments.html:
        timeline.write(timeline.of_scenario(story, outcome), arguments.html)
    if keep:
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
            f"--nodes: only {', '.join(fuzz.SIZED)} take it, not {arguments.profile}",
            file=sys.stderr,
        )
        return 2
    found = fuzz.run(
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
        print("\n".join(coverage.lines(found.paths)))
    if found.interrupted:
        return 130
    return 1 if found.failures else 0


def _corpus(_arguments: argparse.Namespace) -> int:
    kept = list(loader.stored().values())
    failures = 0
    for path in kept:
        outcome = play.play(loader.load(path))
        if outcome.failure:
            failures += 1
            print(
                f"{path.stem}: {outcome.failure}\n  replay: python -m sim scenario {path.stem}",
                flush=True,
            )
    print(f"{len(kept)} stored scenarios, {failures} failures")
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
    found = bench.best(arguments.seed)
    print(json.dumps(bench.as_json(found)) if arguments.json else "\n".join(bench.lines(found)))
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m sim", description="The deterministic simulator."
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")

    single = commands.add_parser("scenario", help="run a scenario and print what happens")
    single.add_argument("name", help="a file, or the bare name of one in configs/scenarios/")
    single.add_argument("--seed", type=int, help="instead of the scenario's own")
    single.add_argument("--trace", metavar="FILE", help="write every input and effect to FILE")
    single.add_argument(
        "--until", type=_duration, metavar="TIME", help="stop there, e.g. 12s, without final checks"
    )
    single.add_argument("--json", action="store_true", help="one JSON object instead of the story")
    single.add_argument("--html", type=Path, metavar="FILE", help="write a timeline to FILE too")
    single.set_defaults(run=_scenario)

    lanes = commands.add_parser("timeline", help="show the recordings of nodes as one page")
    timeline.arguments(lanes)
    lanes.set_defaults(run=_timeline)

    needs = commands.add_parser("plan", prog="torpor plan", help="estimate the machines for a load")
    plan.arguments(needs)
    needs.set_defaults(run=partial(plan.run, echo=print))

    again = commands.add_parser(
        "replay", help="replay a node's flight recording through the engine"
    )
    again.add_argument(
        "where", metavar="FILE", help="a segment, or a directory of them (a node's data/recorder)"
    )
    again.add_argument(
        "--story",
        action="store_true",
        help="print every decision, with its time since the recording began",
    )
    again.add_argument(
        "--until",
        type=_positive,
        default=0,
        metavar="N",
        help="stop after N steps, and print the last one in full",
    )
    again.set_defaults(run=_replay)

    many = commands.add_parser("fuzz", help="run generated scenarios, one for each seed")
    many.add_argument("--seeds", type=_positive, default=1000, help="how many (1000)")
    many.add_argument("--first", type=int, default=1, metavar="SEED", help="the first of them (1)")
    many.add_argument("--jobs", type=_positive, default=1, help="processes (1)")
    many.add_argument(
        "--profile",
        choices=fuzz.PROFILES,
        default="mixed",
        help="which scenario generator (mixed)",
    )
    many.add_argument(
        "--nodes",
        type=_nodes,
        default=0,
        metavar="N",
        help=f"the number of nodes, from 2 to {MAX_NODES} (default: chosen by each seed)",
    )
    many.add_argument(
        "--kind",
        choices=tuple(cluster.KINDS),
        action="append",
        default=[],
        help="inject only this kind of fault into clusters; may be repeated",
    )
    many.add_argument(
        "--coverage",
        action="store_true",
        help="count the rare paths taken, and list those never taken",
    )
    many.add_argument(
        "--save", metavar="DIR", default="failures", help="where failing scenarios go (failures/)"
    )
    many.set_defaults(run=_fuzz)

    kept = commands.add_parser("corpus", help="run all of configs/scenarios and configs/corpus")
    kept.set_defaults(run=_corpus)

    small = commands.add_parser(
        "shrink", help="minimize a failing scenario, keeping the same failure"
    )
    small.add_argument("name", help="as for scenario")
    small.add_argument(
        "--plays", type=_positive, default=shrink.PLAYS, help=f"runs it may take ({shrink.PLAYS})"
    )
    small.add_argument(
        "--save", metavar="FILE", help="where it goes (NAME.small.yaml beside the file)"
    )
    small.set_defaults(run=_shrink)

    every = commands.add_parser(
        "sweep", help="kill rqlited, worker and node at each effect of a scenario"
    )
    every.add_argument("name", help="as for scenario")
    every.add_argument(
        "--save", metavar="DIR", default=".", help="where a failing scenario's YAML goes (.)"
    )
    every.set_defaults(run=_sweep)

    speed = commands.add_parser("bench", help="measure events per second on one core")
    speed.add_argument("--json", action="store_true")
    speed.add_argument("--seed", type=int, default=1)
    speed.set_defaults(run=_bench)

    same = commands.add_parser(
        "same", help="run a scenario in two processes, and show the first event that differs"
    )
    same.add_argument("name", help="as for scenario")
    same.set_defaults(run=_same)

    diff = commands.add_parser("diff", help="show where two traces diverge")
    diff.add_argument("left")
    diff.add_argument("right")
    diff.set_defaults(run=_diff)
    return parser


def main(arguments: list[str] | None = None) -> int:
    chosen = _parser().parse_args(arguments)
    workers.tune_gc()
    try:
        return int(chosen.run(chosen))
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
