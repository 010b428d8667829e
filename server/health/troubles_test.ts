import { assertEquals, assertMatch } from "@std/assert";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import {
  SITUATION_MS,
  type SituationChange,
  situationWith,
} from "../../tests/kits/server/overview/situation_kit.ts";
import { AGENT_IS_SILENT } from "../ha/responses.ts";
import {
  HISTORY_RECORD_SCHEMA,
  type HistoryRecordJson,
  JOB_RESPONSE,
} from "../ha/schemas.ts";
import { findTroubles, summarizeCluster } from "./troubles.ts";

const MB = 1024 ** 2;
const HOUR_MS = 3_600_000;
const CALM = "Writable. One more node may fail. Restorable to 3 s ago.";
const SLOT = {
  name: "old",
  type: "physical",
  database: null,
  managed: false,
  active: false,
  wal_status: "reserved",
  restart_lsn: "0/1",
  retained_bytes: 900 * MB,
  safe_bytes: null,
};
const FULL_DISK = {
  disks: [{ path: "/data", usage: { freeBytes: 0, sizeBytes: 100 * MB } }],
};

function failover(agoMs: number, fields = {}): HistoryRecordJson {
  const atMs = SITUATION_MS - agoMs;
  const times = { granted_at_ms: atMs, opened_at_ms: atMs, gap_ms: 420 };
  return sampleOf(HISTORY_RECORD_SCHEMA, {
    from: 2,
    to: 1,
    detail: "Gone",
    ...times,
    ...fields,
  });
}

/** The headline, and the first trouble's text with its command; null for no trouble. */
const CASES:
  readonly (readonly [string, SituationChange, string, RegExp | null])[] = [
    ["a healthy cluster", {}, CALM, null],
    [
      "no backups",
      { cluster: { backup: null } },
      "Writable. One more node may fail.",
      null,
    ],
    [
      "the mode off",
      {
        cluster: {
          backup: null,
          sync: { mode: "off", standbys: [], required: 0, degraded: false },
        },
      },
      "Writable. A failover may lose commits.",
      null,
    ],
    [
      "no majority",
      {
        cluster: {
          service: {
            code: "no_majority",
            writable: false,
            spare_nodes: 0,
            text: "Not writable: 1 of 3",
            next: "Start nodes 2, 3",
          },
        },
        member: { state: "stopped", trouble: AGENT_IS_SILENT },
      },
      "Not writable: 1 of 3.",
      /^Start n2, or mend.*can lose commits \$ systemctl start pgraft$/,
    ],
    [
      "a silent member",
      { member: { state: "stopped", trouble: AGENT_IS_SILENT } },
      "Writable, but pgraft on n2 does not answer.",
      /systemctl start pgraft/,
    ],
    [
      "a failed server",
      { member: { state: "failed", trouble: "It can't start" } },
      "Writable, but the server of n2 has failed.",
      /can't start \$ pgraft ctl logs 2 --postgresql/,
    ],
    [
      "commits without a standby",
      {
        cluster: {
          sync: { mode: "quorum", standbys: [], required: 0, degraded: true },
        },
      },
      "Writable, but commits wait for no standby.",
      /only on the primary's disk/,
    ],
    [
      "a little lag",
      { member: { lag_bytes: MB, replay_lag_bytes: MB } },
      CALM,
      null,
    ],
    [
      "WAL that does not arrive",
      { member: { lag_bytes: 20 * MB } },
      "Writable, but the standby n2 lags.",
      /20.0 MB behind.*network/,
    ],
    [
      "a replay that stands still",
      {
        member: { replay_lag_bytes: 512 },
        load: { standbys: [{ id: 2, flushMs: 1, replayMs: 30_000 }] },
      },
      "Writable, but the standby n2 lags.",
      /512 B and 30 s behind.*paused replay/,
    ],
    [
      "a standby that has caught up since it was measured",
      { load: { standbys: [{ id: 2, flushMs: 1, replayMs: 30_000 }] } },
      CALM,
      null,
    ],
    [
      "a full disk, before the server that it has stopped",
      { facts: FULL_DISK, member: { state: "failed", trouble: "No space" } },
      "Writable, but a disk of n1 is full.",
      /0 MB of 100 MB free.*du -xh/,
    ],
    [
      "a blocked table",
      {
        load: {
          locks: {
            sessions: 3,
            longestMs: 9000,
            database: "shop",
            holder: 77,
            holderState: "idle in transaction",
          },
        },
      },
      "Writable, but statements on n1 are blocked by a lock.",
      /3 sessions wait in the database shop. Session 77 .*idle in transaction. .* back \$ pgraft ctl terminate 1 77/,
    ],
    [
      "a slot that holds the log",
      { database: { slots: [SLOT] } },
      "Writable, but a replication slot on n1 holds WAL back.",
      /keeps 900 MB.*pg_drop_replication_slot\('old'\)/,
    ],
    [
      "a certificate that ends",
      {
        facts: {
          certificates: [{
            path: "/c.pem",
            expiresAtMs: SITUATION_MS + HOUR_MS,
          }],
        },
      },
      "Writable, but a certificate of n1 expires in 1 h.",
      /c.pem expires at/,
    ],
    [
      "archiving that stands still",
      {
        cluster: {
          backup: { text: "", problems: ["WAL is not archived. No route"] },
        },
      },
      "Writable, but WAL is not archived.",
      /No route. n1 uploads it.* \$ pgraft ctl backup list/,
    ],
    [
      "an archive that is behind",
      {
        cluster: {
          backup: {
            text: "",
            problems: ["The archive ends 5 min ago: check it"],
          },
        },
      },
      "Writable, but the archive ends 5 min ago.",
      /check it/,
    ],
    [
      "a pause",
      { cluster: { paused: true } },
      "Writable, but failover is paused.",
      /pgraft ctl resume/,
    ],
    [
      "maintenance",
      { member: { maintenance: true } },
      CALM,
      /pgraft ctl maintenance 2 off/,
    ],
    [
      "a running job",
      {
        jobs: [
          sampleOf(JOB_RESPONSE, {
            kind: "restart",
            state: "running",
            text: "Node 2 restarts",
          }),
        ],
      },
      CALM,
      /Node 2 restarts/,
    ],
    [
      "a failover in the night",
      { changes: [failover(5 * HOUR_MS)] },
      CALM,
      /^Gone. Writes paused for at most 0.5 s. By now n2 is back as a standby. No acknowledged commit was lost/,
    ],
    [
      "a failover of last week, and a switchover",
      {
        changes: [
          failover(170 * HOUR_MS),
          failover(0, { reason: "switchover" }),
        ],
      },
      CALM,
      null,
    ],
    [
      "a switchover that was forced, before a harmless restart",
      {
        changes: [
          failover(HOUR_MS, {
            reason: "switchover",
            opened_at_ms: null,
            possible_loss: "it was forced",
          }),
          failover(0, { from: 1 }),
        ],
      },
      "Writable, but the failover to n1 may have lost commits.",
      /of n2 may be missing, because it was forced/,
    ],
    [
      "standbys that may not be promoted",
      { candidates: 0 },
      "Writable, but no standby may become the primary.",
      /nofailover/,
    ],
    [
      "a server that can't be measured",
      { unmeasured: new Map([[1, "Timed out"]]) },
      "Writable, but the state of n1 is unknown.",
      /be shown. Timed out/,
    ],
    [
      "data members without a database",
      { cluster: { service: null } },
      "There is no database yet.",
      null,
    ],
  ];

for (const [name, change, headline, advice] of CASES) {
  Deno.test(`the overview of ${name} says "${headline}"`, () => {
    const situation = situationWith(change);
    const troubles = findTroubles(situation);
    assertEquals(summarizeCluster(situation.cluster, troubles).text, headline);
    if (advice === null) return assertEquals(troubles, []);
    assertMatch(`${troubles[0]?.text} $ ${troubles[0]?.command}`, advice);
  });
}

Deno.test("a hundred abandoned slots make five troubles", () => {
  const slots = Array.from(
    { length: 100 },
    (_, at) => ({ ...SLOT, name: `s${at}` }),
  );
  assertEquals(findTroubles(situationWith({ database: { slots } })).length, 5);
});
