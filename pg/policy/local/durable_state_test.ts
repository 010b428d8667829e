// Tests the state that an agent saves on disk. An epoch is the term of one primary. `epoch` is the one whose history
// the data is on, and `followed` the last in which it may have confirmed commits. An incarnation is the ID of a data
// directory, here an arbitrary number.
//
// Numbers such as R12 refer to the rules in docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { EMPTY_DURABLE_STATE, patchDurableState } from "./durable_state.ts";
import { UNGRANTED } from "./local_data.ts";

const IN_EPOCH_1 = patchDurableState(EMPTY_DURABLE_STATE, { incarnation: 7, epoch: 1 });

/** `rewound` is the epoch that the data was rewound to. It returns to 0 once the data is consistent again. */
const REWOUND = patchDurableState(IN_EPOCH_1, { epoch: 3, rewound: 3 });

/** Node 2, the primary of epoch 3. */
const UPSTREAM = { id: 2, epoch: 3 };

// R12: a node that went back to an older primary could confirm commits that the next one lacks.
Deno.test("the pledge, the oldest epoch that a node may follow, never decreases", () => {
  const pledged = patchDurableState(IN_EPOCH_1, { pledge: 5 });

  assertEquals(patchDurableState(pledged, { pledge: 4 }).pledge, 5);
});

Deno.test("a first data directory has followed the epoch that it starts in", () => {
  assertEquals(IN_EPOCH_1.epoch, 1);
  assertEquals(IN_EPOCH_1.followed, 1);
});

// R29: a rewound data directory confirms no commit until it is consistent and reconnects.
Deno.test("a rewind to an epoch does not count as following it", () => {
  assertEquals(REWOUND.epoch, 3);
  assertEquals(REWOUND.followed, 1);
});

Deno.test("streaming to recover from a rewind does not count as following", () => {
  const { epoch, followed } = patchDurableState(REWOUND, { upstream: UPSTREAM });

  assertEquals(epoch, 3);
  assertEquals(followed, 1);
});

Deno.test("becoming consistent after a rewind does not count as following", () => {
  const { epoch, followed } = patchDurableState(REWOUND, { rewound: 0 });

  assertEquals(epoch, 3);
  assertEquals(followed, 1);
});

Deno.test("a rewound data directory follows its epoch once it is consistent and reconnects", () => {
  const consistent = patchDurableState(REWOUND, { rewound: 0 });

  const { epoch, followed } = patchDurableState(consistent, { epoch: 3, upstream: UPSTREAM });

  assertEquals(epoch, 3);
  assertEquals(followed, 3);
});

Deno.test("a data directory that is marked as belonging to no epoch remembers the last that it followed", () => {
  const { epoch, followed } = patchDurableState(REWOUND, { epoch: UNGRANTED });

  assertEquals(epoch, UNGRANTED);
  assertEquals(followed, 1);
});

// R3: commits are confirmed by data directories, not by nodes.
Deno.test("a clone does not inherit the past of the data directory that it replaces", () => {
  const { epoch, followed } = patchDurableState(REWOUND, { incarnation: 8, epoch: 2 });

  assertEquals(epoch, 2);
  assertEquals(followed, 2);
});

// R14: the mark reveals it if somebody later starts this data directory as a primary outside pgraft.
const STANDBY = patchDurableState(EMPTY_DURABLE_STATE, { incarnation: 7, epoch: 1, isStandby: true });

Deno.test("a data directory stays marked as a standby when it disconnects for a failover", () => {
  assertEquals(patchDurableState(STANDBY, { upstream: null, pledge: 2 }).isStandby, true);
});

Deno.test("a data directory stays marked as a standby when it follows the next primary", () => {
  assertEquals(patchDurableState(STANDBY, { epoch: 2, isStandby: true }).isStandby, true);
});

Deno.test("a data directory loses its mark as a standby when it enters an epoch as the primary", () => {
  // A standby enters an epoch with `isStandby: true`, and a primary without it.
  assertEquals(patchDurableState(STANDBY, { epoch: 2 }).isStandby, undefined);
});

Deno.test("a data directory loses its mark as a standby when it is replaced", () => {
  assertEquals(patchDurableState(STANDBY, { incarnation: null }).isStandby, undefined);
});
