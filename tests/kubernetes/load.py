"""A steady load of writes through all ready members, and the check that none of them is lost."""

import itertools
import threading
from collections import Counter

from isolated_machine import wait_for
from launcher import Unanswered, encode
from release import Pod, Release
from writer import Write, lost_writes

PAUSE_SECONDS = 0.05


class Load:
    """Writes new keys through each ready pod, except through the witnesses."""

    def __init__(self, release: Release, witnesses: tuple[int, ...] = ()) -> None:
        self.release = release
        self.witnesses = witnesses
        self.writes: list[Write] = []
        self.may_be_lost: set[Write] = set()
        # The errors of members that were neither being deleted nor in `excused`, which has ids of containers.
        self.failures: list[str] = []
        self.excused: set[str] = set()
        self.numbers = itertools.count()
        self.stopping = threading.Event()
        self.start()

    def start(self) -> None:
        self.stopping.clear()
        self.thread = threading.Thread(target=self.follow_pods, daemon=True)
        self.thread.start()

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()

    def follow_pods(self) -> None:
        writers: dict[str, threading.Thread] = {}
        while not self.stopping.wait(1):
            for pod in self.with_data(self.release.pods()):
                if pod.is_ready and not (pod.container in writers and writers[pod.container].is_alive()):
                    writers[pod.container] = threading.Thread(target=self.write_until_error, args=[pod], daemon=True)
                    writers[pod.container].start()
        for writer in writers.values():
            writer.join()

    def with_data(self, pods: dict[int, Pod]) -> list[Pod]:
        return [pod for number, pod in pods.items() if number not in self.witnesses]

    def write_until_error(self, pod: Pod) -> None:
        while not self.stopping.wait(PAUSE_SECONDS):
            key = f"load/{next(self.numbers)}"
            try:
                answer = pod.call("kv/put", key=encode(key), value=encode(key))
            except Unanswered as error:
                living = [other.container for other in self.release.pods().values() if not other.is_leaving]
                if pod.container in living and pod.container not in self.excused:
                    self.failures.append(str(error))
                return
            self.writes.append(Write.of(key, key.encode(), pod.name, answer))

    def flows(self, size: int) -> None:
        """Waits until each member has acknowledged ten more writes."""
        start = len(self.writes)
        names = [pod.name for pod in self.with_data(self.release.ready(size))]

        def has_flowed() -> bool:
            counts = Counter(write.through for write in self.writes[start:])
            return all(counts[name] >= 10 for name in names)

        wait_for("all members take writes", has_flowed)

    def check(self, size: int) -> None:
        """Each member has each acknowledged write, at the revision of its acknowledgement."""
        self.flows(size)
        writes = [write for write in list(self.writes) if write not in self.may_be_lost]
        pods = self.with_data(self.release.ready(size))
        lost = [(pod.name, write) for pod in pods for write in missing(pod, writes)]
        assert not lost, f"{len(lost)} acknowledged writes are missing: {lost[:5]}"


def missing(pod: Pod, writes: list[Write]) -> list[Write]:
    answer = wait_for(f"{pod.name} answers", lambda: pod.call("kv/range", key=encode("load/"), range_end=encode("load0")))
    return list(lost_writes(writes, answer.get("kvs", [])))
