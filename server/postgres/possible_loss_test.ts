import { assertEquals } from "@std/assert";
import type { SyncMode } from "../../pg/cluster/mod.ts";
import { possibleLossOf } from "./possible_loss.ts";

const OFF = "the synchronous mode was off";
const RECORD = {
  from: 1,
  to: 2,
  gaveUp: [],
  grantedAtMs: 100_000,
  sealed: [],
  startLsn: 500,
};
const sealedAt = (lsn: number): object => ({
  sealed: [{ id: 1, position: { epoch: 1, lsn } }],
});

/** The modes, by the second at which each was set. The grant is in second 100. */
const CASES: readonly (readonly [
  string,
  Record<number, SyncMode>,
  object,
  string | null,
])[] = [
  ["a synchronous failover", { 0: "quorum" }, {}, null],
  [
    "a forced one",
    { 0: "quorum" },
    { gaveUp: ["1 of 2, 3"] },
    "it was forced",
  ],
  ["one in the mode off", { 0: "off" }, {}, OFF],
  [
    "one that was unblocked by turning the mode off",
    { 0: "quorum", 101: "off", 200: "quorum" },
    {},
    OFF,
  ],
  [
    "one between two times in the mode off",
    { 0: "off", 50: "quorum", 200: "off" },
    {},
    null,
  ],
  ["one that is older than all versions", { 200: "off" }, {}, OFF],
  ["a restart of the same primary", { 0: "off" }, { to: 1 }, null],
  [
    "a switchover whose target had all WAL",
    { 0: "off" },
    sealedAt(500),
    null,
  ],
  ["a winner that lacked some", { 0: "off" }, sealedAt(600), OFF],
];

for (const [name, modes, fields, loss] of CASES) {
  Deno.test(`possibleLossOf() ${name}: ${loss ?? "nothing is lost"}`, () => {
    const configs = Object.entries(modes).map((
      [second, synchronousMode],
      at,
    ) => ({
      version: at + 1,
      atMs: Number(second) * 1000,
      author: "",
      comment: "",
      parameters: {},
      cluster: { synchronousMode, maximumLagBytes: 0 },
      hba: [],
    }));
    assertEquals(
      possibleLossOf({ configs }, { ...RECORD, ...fields }),
      loss,
    );
  });
}
