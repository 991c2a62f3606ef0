"""Plays episodes side by side, keeps each result at once so that a run can go on, and sums the results up."""

import json
import multiprocessing
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from contextlib import AbstractContextManager
from dataclasses import asdict
from pathlib import Path
from typing import Any

from .books import tally
from .control import compare_with_control, measure
from .play import NotJudged, Pair, Player
from .record import Record
from .schedule import Episode
from .verdict import judge, list_outages

OpenPair = Callable[[Episode, Record], AbstractContextManager[Pair]]
#: An episode's line in the results.
Result = dict[str, Any]


def play_episode(open_pair: OpenPair, episode: Episode, directory: Path) -> Result:
    """Play an episode on a new pair, and judge it. After a violation, the pair's logs are left in the directory."""
    record = Record(episode.site.own_s)
    result: Result = {"seed": episode.seed, "episode": episode.number, "site": episode.site.name, "seconds": 0.0}
    if episode.cell:
        result["cell"] = episode.cell
    try:
        with open_pair(episode, record) as pair:
            Player(episode, pair, record).play()
            result["seconds"] = round(pair.now(), 1)
        result |= _sum_up(record)
        if episode.cell:
            result["figures"] = measure(record)
            result["findings"] += map(asdict, compare_with_control(record))
    except NotJudged as failure:
        result |= {"error": str(failure), "faults": [str(blow) for blow in record.blows]}
    if list_violations(result):
        (directory / f"episode-{episode.number}.txt").write_text(
            "\n".join([json.dumps(result, indent=1), *record.logs])
        )
    return result


def _sum_up(record: Record) -> Result:
    worst: dict[str, float] = {}
    for outage in list_outages(record):
        name = f"{outage.service}, {outage.harm.name}"
        worst[name] = max(worst.get(name, 0.0), round(outage.span.seconds, 3))
    return {
        "findings": [asdict(finding) for finding in judge(record)],
        "books": dict(tally(record)),
        "worst_s": worst,
        "headlines": record.headlines,
        "looks": dict(record.looks),
        "messages": record.messages,
        "faults": [str(blow) for blow in record.blows],
        "moves": [f"to {move.target} at {move.at:.1f} s" for move in record.moves],
    }


def read_results(path: Path) -> list[Result]:
    """Return the stored results, without a last line that an interruption has cut short."""
    lines = path.read_text().splitlines(keepends=True) if path.exists() else []
    return [json.loads(line) for line in lines if line.endswith("}\n")]


def play_episodes(
    play: Callable[[int], Result], numbers: Iterable[int], hours: float, jobs: int, path: Path
) -> Iterator[Result]:
    """Yield the episodes' results until they add up to ``hours``. Those in the file are not played again."""
    stored = {result["episode"]: result for result in read_results(path)}
    path.write_text("".join(f"{json.dumps(result)}\n" for result in stored.values()))
    waiting = iter(numbers)
    left_s = hours * 3600
    running: set[Future[Result]] = set()
    # The default, a fork server, would outlive the pool.
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork")) as pool, path.open("a", buffering=1) as file:
        while True:
            if len(running) < jobs and left_s > 0 and (number := next(waiting, None)):
                if number not in stored:
                    running.add(pool.submit(play, number))
                    continue
                result = stored[number]
            elif running:
                ended = wait(running, return_when=FIRST_COMPLETED).done.pop()
                running.remove(ended)
                result = ended.result()
                if "error" not in result:
                    file.write(f"{json.dumps(result)}\n")
            else:
                return
            left_s -= result["seconds"]
            yield result


def list_violations(result: Result) -> list[str]:
    """Return an episode's violations as lines. An episode that could not be played counts as one."""
    title = f"seed {result['seed']}, episode {result['episode']}, {result.get('cell', result['site'])}"
    if "error" in result:
        return [f"{title}: not judged: {result['error']}"]
    return [f"{title}: {each['name']}: {each['text']}" for each in result["findings"] if not each["apart"]]


def summarise(results: list[Result]) -> str:
    """Return the totals, the books, the violations and what is counted apart by name, and the worst outages."""
    judged = [result for result in results if "error" not in result]
    faults = [fault.split()[0] for result in judged for fault in result["faults"]]
    lines = [
        f"{len(judged)} episodes on {len({result['site'] for result in judged})} kinds of site, "
        f"{sum(result['seconds'] for result in judged) / 3600:.2f} hours, {len(faults)} faults of {len(set(faults))} "
        f"kinds, {sum(len(result['moves']) for result in judged)} failovers, "
        f"{sum(result.get('headlines', 0) for result in judged)} headlines, {len(results) - len(judged)} not judged"
    ]
    books = sum((Counter(result.get("books")) for result in judged), Counter())
    lines += [
        f"the books of {books['sales']} confirmed sales, outside the manual's exceptions:",
        f"{books['out_of_service']:8}  sales out of service ({books['excused_out_of_service']} within them)",
        f"{books['given_twice']:8}  numbers given twice ({books['excused_given_twice']} within them)",
        f"{books['needless_quarantines']:8}  needless quarantines",
    ]
    for title, apart in (("violations", False), ("counted apart", True)):
        names = Counter(each["name"] for result in judged for each in result["findings"] if each["apart"] is apart)
        lines += [f"{title}: {names.total()}", *(f"{count:8}  {name}" for name, count in names.most_common())]
    lines.append("worst outage while a gateway could serve, including those counted apart:")
    for name in sorted({name for result in judged for name in result["worst_s"]}):
        lines.append(f"{max(result['worst_s'].get(name, 0.0) for result in judged):8.2f} s  {name}")
    return "\n".join(lines)
