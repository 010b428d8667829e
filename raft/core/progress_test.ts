// Tests what a Raft leader tracks about a follower: `match` is the last entry that it is known to have, and `next` the
// next one to send. In the state "probe" the leader sends one append at a time, to find where the logs agree. In
// "replicate" it pipelines them, and they are in flight until acknowledged.

import { assertEquals } from "@std/assert";
import {
  addInflight,
  becomeProbe,
  becomeReplicate,
  createProgress,
  freeOneInflight,
  type Progress,
  recordAck,
  recordRejection,
} from "./progress.ts";

function newFollower({ next }: { next: number }): Progress {
  const id = 2;
  const nowMs = 0;
  return createProgress(id, next, nowMs);
}

/** A follower that matches up to 5, with entries 6 to 8 (300 bytes) and 9 to 10 (200 bytes) in flight. */
function replicating(): Progress {
  const progress = newFollower({ next: 6 });
  recordAck(progress, 5);
  becomeReplicate(progress);
  addInflight(progress, 8, 300);
  addInflight(progress, 10, 200);
  progress.next = 11;
  return progress;
}

/** A follower that has been sent a probe, which asks whether it has the entry before `next`. */
function probing({ match, next }: { match: number; next: number }): Progress {
  return { ...newFollower({ next }), match, state: { kind: "probe", sent: true } };
}

/** The follower lacks entry `index`, and hints that it may have entry `hint`. Returns false for a stale rejection. */
function reject(progress: Progress, { index, hint }: { index: number; hint: number }): boolean {
  return recordRejection(progress, index, hint);
}

Deno.test("recordAck() ignores an index that is not beyond the match", () => {
  // The match is 5.
  for (const index of [4, 5]) {
    const progress = replicating();

    const hasAdvanced = recordAck(progress, index);

    assertEquals(hasAdvanced, false);
    assertEquals(progress, replicating());
  }
});

Deno.test("recordAck() advances the match, freeing each append that is fully acknowledged", () => {
  // In flight are entries 6 to 8 with 300 bytes, and entries 9 and 10 with 200 bytes.
  const cases = [{ index: 7, inflightBytes: 500 }, { index: 8, inflightBytes: 200 }, { index: 10, inflightBytes: 0 }];

  for (const { index, inflightBytes } of cases) {
    const progress = replicating();

    const hasAdvanced = recordAck(progress, index);

    assertEquals(hasAdvanced, true);
    assertEquals(progress.match, index);
    assertEquals(progress.inflightBytes, inflightBytes);
    assertEquals(progress.next, 11);
  }
});

Deno.test("recordAck() moves the next index past an acknowledgment beyond what was sent", () => {
  const progress = replicating();

  const hasAdvanced = recordAck(progress, 12);

  assertEquals(hasAdvanced, true);
  assertEquals(progress.match, 12);
  assertEquals(progress.next, 13);
  assertEquals(progress.inflightBytes, 0);
});

Deno.test("a rejection up to the match is stale while replicating", () => {
  for (const index of [0, 4, 5]) {
    const progress = replicating();

    const isCurrent = reject(progress, { index, hint: 0 });

    assertEquals(isCurrent, false);
    assertEquals(progress.state.kind, "replicate");
  }
});

Deno.test("a rejection while replicating starts a probe after the match", () => {
  const progress = replicating();

  const isCurrent = reject(progress, { index: 8, hint: 7 });

  assertEquals(isCurrent, true);
  assertEquals(progress.state.kind, "probe");
  assertEquals(progress.next, 6, "the entry after the match, whatever the hint");
  assertEquals(progress.inflight, []);
  assertEquals(progress.inflightBytes, 0);
});

for (
  const { name, match, next, hint, expectedNext } of [
    { name: "continues after the hint", match: 0, next: 20, hint: 7, expectedNext: 8 },
    { name: "goes back by one if the hint is higher", match: 0, next: 20, hint: 30, expectedNext: 19 },
    { name: "does not go back beyond the match", match: 9, next: 20, hint: 3, expectedNext: 10 },
    { name: "can go back to the first entry", match: 0, next: 2, hint: 0, expectedNext: 1 },
  ]
) {
  Deno.test(`a rejected probe ${name}`, () => {
    const progress = probing({ match, next });

    const isCurrent = reject(progress, { index: next - 1, hint });

    assertEquals(isCurrent, true);
    assertEquals(progress.next, expectedNext);
    assertEquals(progress.state, { kind: "probe", sent: false });
  });
}

Deno.test("the rejection of another probe than the current one is stale", () => {
  const progress = probing({ match: 0, next: 20 }); // The current probe asks for entry 19.

  const isCurrent = reject(progress, { index: 12, hint: 3 });

  assertEquals(isCurrent, false);
  assertEquals(progress.next, 20);
  assertEquals(progress.state, { kind: "probe", sent: true });
});

Deno.test("a rejection is stale while a snapshot is being sent", () => {
  const progress = newFollower({ next: 6 });
  const configuration = { members: [] };
  const snapshot = { index: 9, term: 1, configuration, configurationIndex: 1, sizeBytes: 1 };
  progress.state = { kind: "snapshot", snapshot, offset: 0, waiting: true, isUnreadable: false, sentAtMs: 0 };

  assertEquals(reject(progress, { index: 5, hint: 0 }), false);
});

Deno.test("a follower that has lost acknowledged entries is sent them again", () => {
  const progress = newFollower({ next: 1 });
  recordAck(progress, 40);
  becomeProbe(progress);

  const isCurrent = reject(progress, { index: 40, hint: 10 });

  assertEquals(isCurrent, true);
  assertEquals(progress.match, 0, "its acknowledgments are forgotten");
  assertEquals(progress.next, 11, "the entry after the hint");
});

Deno.test("freeOneInflight() frees the oldest append", () => {
  const progress = replicating();

  freeOneInflight(progress);

  assertEquals(progress.inflight, [{ lastIndex: 10, bytes: 200 }]);
  assertEquals(progress.inflightBytes, 200);
});

Deno.test("freeOneInflight() does nothing if no append is in flight", () => {
  const progress = newFollower({ next: 6 });

  freeOneInflight(progress);

  assertEquals(progress.inflightBytes, 0);
});

Deno.test("becomeProbe() frees all appends", () => {
  const progress = replicating();

  becomeProbe(progress);

  assertEquals(progress.inflight, []);
  assertEquals(progress.inflightBytes, 0);
});
