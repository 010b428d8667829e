// Tests the overview of a cluster's health: its level (ok, warning or down), and the finding that it shows first. A
// finding is something that an operator should know, with a code, a text and a command to run.
//
// Each case changes a healthy cluster of the primary n1 and the standbys n2 and n3. In a change, `measured` and
// `server` describe n1's host and PostgreSQL, `member` describes n2, `each` any node by its ID, and `ids` lists the
// nodes. `clusterWith()` returns the status of the changed cluster, with its findings, worst first.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { NO_TAGS } from "../../../pg/cluster/mod.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { FACTS_MS, type FactsChange, SAMPLE_SLOT, senderWith } from "../../../tests/kits/server/facts_kit.ts";
import { checkViewsAgree, clusterWith, failoverRecord, UNREACHABLE } from "../../../tests/kits/server/findings_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { JOB_RESPONSE } from "../../operations/schemas.ts";
import type { FindingCode } from "../../status/finding_schemas.ts";
import { tagsToJson } from "../../status/node.ts";
import { summarizeCluster } from "./summary.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const MB = 1024 ** 2;
const HOUR_MS = 3_600_000;
/** Commits proceed although no standby confirms them. */
const NO_SYNC_STANDBY = { mode: "quorum", standbys: [], required: 0, degraded: true } as const;
/** The tag `nosync` keeps a node from being a synchronous standby. */
const TAGGED_NOSYNC = { tags: tagsToJson({ ...NO_TAGS, nosync: true }) };
/** The primary's last row of pg_stat_replication for n2, with a flush_lag of 1 ms and a replay_lag of 30 s. */
const SLOW_REPLAY_ON_N2 = { senders: [senderWith(2, 1, 30_000)] };
const LOST_QUORUM = { code: "no_quorum", writable: false, spare_nodes: 0 } as const;

interface Case {
  readonly name: string;
  readonly change: FactsChange;
  readonly level: "ok" | "warning" | "down";
  /** The code of the first finding, or null if there must be no finding. */
  readonly code: FindingCode | null;
  /** What that finding's text or command must mention. */
  readonly advice?: RegExp;
}

const CASES: readonly Case[] = [
  { name: "is ok for a healthy cluster", change: {}, level: "ok", code: null },
  {
    name: "leaves advice about the setup to the doctor",
    change: {
      // The doctor, a deeper examination on request, would report each of these.
      ids: [1, 2],
      hba: ["host all all all trust"],
      measured: { maxOpenFiles: 10, withoutTls: ["api"], weakCommits: [{ role: "app", database: null }] },
      server: { isSlotWalUnlimited: true },
    },
    level: "ok",
    code: null,
  },

  // Outages.
  {
    name: "is down without a quorum",
    change: {
      cluster: { has_quorum: false, service: { ...LOST_QUORUM, text: "Not writable: 1 of 3" } },
      member: UNREACHABLE,
    },
    level: "down",
    code: "no_quorum",
    advice: /sudo systemctl start pgraft/,
  },
  {
    name: "advises a second site without a quorum how to take over",
    change: {
      secondSite: "west",
      cluster: { has_quorum: false, service: { ...LOST_QUORUM, text: "Not writable: 0 of 3" } },
    },
    level: "down",
    code: "no_quorum",
    advice: /pgraft recover --site west/,
  },
  {
    name: "is down while the nodes serve no database",
    change: { cluster: { service: null } },
    level: "down",
    code: "not_writable",
  },
  {
    name: "is down if the configuration makes the primary read-only",
    // The file that sets default_transaction_read_only.
    change: { server: { readOnlyFile: "/data/pgraft.conf" } },
    level: "down",
    code: "read_only",
    advice: /pgraft ctl config set default_transaction_read_only=off$/,
  },

  // Nodes.
  {
    name: "warns of an unreachable standby",
    change: { member: UNREACHABLE },
    level: "warning",
    code: "node_unreachable",
    advice: /systemctl start pgraft/,
  },
  {
    name: "warns of an unreachable witness",
    change: { member: { ...UNREACHABLE, kind: "witness" } },
    level: "warning",
    code: "node_unreachable",
  },
  {
    name: "warns of a failed server",
    change: { member: { state: "failed", status_message: "It can't start" } },
    level: "warning",
    code: "server",
    advice: /pgraft ctl logs n2 --postgresql/,
  },
  {
    name: "warns of a server that an operator has stopped",
    change: { each: { 2: { state: "stopped", status_message: "Stopped", maintenance: true, isKeptStopped: true } } },
    level: "warning",
    code: "server",
    advice: /pgraft ctl node start n2$/,
  },
  {
    name: "warns of a node that is still being cloned",
    change: { member: { state: "cloning" } },
    level: "warning",
    code: "server",
  },
  {
    name: "warns of a node without a role",
    change: { member: { state: "running", role: "none" } },
    level: "warning",
    code: "server",
  },
  {
    name: "warns of a standby that still fetches WAL from the archive",
    change: {
      member: { state: "running", status_message: "It takes WAL from the archive", status_code: "in_progress" },
    },
    level: "warning",
    code: "server",
  },
  {
    name: "warns of a standby that confirms no WAL",
    change: { member: { state: "running", status_message: "The primary gets no confirmations from it" } },
    level: "warning",
    code: "server",
  },
  {
    name: "warns of a server that cannot be measured",
    change: { measured: { failure: "Timed out" } },
    level: "warning",
    code: "state_unknown",
  },
  {
    name: "shows a full disk before a failed server",
    change: {
      measured: { disks: [{ directory: "", path: "/data", usage: { freeBytes: 0, sizeBytes: 100 * MB } }] },
      member: { state: "failed", status_message: "No space" },
    },
    level: "warning",
    code: "disk",
    advice: /du -xh/,
  },
  {
    name: "warns of a role change hook that has failed",
    change: {
      member: {
        role_change: {
          role: "standby",
          state: "done",
          exit_code: 1,
          at_ms: 0,
          duration_ms: 0,
          stderr: "",
          error: "exited with 1",
        },
      },
    },
    level: "warning",
    code: "role_hook",
  },
  {
    name: "mentions a node in maintenance without a warning",
    change: { member: { maintenance: true } },
    level: "ok",
    code: "maintenance",
    advice: /pgraft ctl node maintenance n2 off/,
  },
  {
    name: "mentions a running job without a warning",
    change: { jobs: [sampleOf(JOB_RESPONSE, { kind: "restart", state: "running", text: "Node 2 restarts" })] },
    level: "ok",
    code: "job",
  },

  // Replication. A standby is reported once it is 16 MB or 10 seconds behind.
  {
    name: "mentions asynchronous replication without a warning",
    change: { cluster: { backup: null, sync: { mode: "off", standbys: [], required: 0, degraded: false } } },
    level: "ok",
    code: "asynchronous",
    advice: /--allow-data-loss.*synchronous_commit = local/,
  },
  {
    name: "warns of commits without a synchronous standby",
    change: { cluster: { sync: NO_SYNC_STANDBY } },
    level: "warning",
    code: "degraded",
  },
  {
    name: "advises clearing the nosync tag of the only standby",
    change: { cluster: { sync: NO_SYNC_STANDBY }, ids: [1, 2], member: TAGGED_NOSYNC },
    level: "warning",
    code: "degraded",
    advice: /pgraft ctl node tags n2 nosync=false cascade_from=none/,
  },
  {
    name: "advises clearing the nosync tag of the primary if no standby has one",
    change: { cluster: { sync: NO_SYNC_STANDBY }, ids: [1, 2], each: { 1: TAGGED_NOSYNC } },
    level: "warning",
    code: "degraded",
    advice: /node tags n1 /,
  },
  {
    name: "advises clearing the nosync tag of a standby before that of the primary",
    change: {
      cluster: { sync: NO_SYNC_STANDBY },
      each: { 1: TAGGED_NOSYNC, 2: TAGGED_NOSYNC, 3: { state: "stopped" } },
    },
    level: "warning",
    code: "degraded",
    advice: /node tags n2 /,
  },
  {
    name: "ignores a little lag",
    change: { member: { lag_bytes: MB, replay_lag_bytes: MB } },
    level: "ok",
    code: null,
  },
  {
    name: "warns of a standby that receives WAL late",
    change: { member: { lag_bytes: 20 * MB } },
    level: "warning",
    code: "lag",
  },
  {
    name: "warns of a standby that replays WAL late",
    change: { member: { replay_lag_bytes: 512 }, server: SLOW_REPLAY_ON_N2 },
    level: "warning",
    code: "replay_lag",
  },
  {
    name: "ignores a late replay if the standby has caught up since",
    change: { member: { replay_lag_bytes: 0 }, server: SLOW_REPLAY_ON_N2 },
    level: "ok",
    code: null,
  },
  {
    name: "warns of an inactive slot that retains WAL",
    change: {
      server: { slots: [{ ...SAMPLE_SLOT, name: "old", active: false, retained_bytes: 900 * MB, safe_bytes: null }] },
    },
    level: "warning",
    code: "slot",
    advice: /pg_drop_replication_slot\('old'\)/,
  },
  {
    name: "warns of a failing subscription",
    change: {
      measured: { failingSubscriptions: [{ id: 1, name: "feed", database: "shop", isReceiving: false, errors: 0 }] },
    },
    level: "warning",
    code: "subscription",
    advice: /pgraft ctl logs n1 --postgresql/,
  },

  // Failover. A past one is shown for a day.
  {
    name: "warns while failover is paused",
    change: { cluster: { paused: true } },
    level: "warning",
    code: "paused",
    advice: /pgraft ctl failover resume/,
  },
  {
    name: "warns if no standby may be promoted",
    // `candidates` counts the standbys that may be promoted.
    change: { candidates: 0 },
    level: "warning",
    code: "no_candidate",
    advice: /nofailover/,
  },
  {
    name: "mentions a failover of a few hours ago without a warning",
    change: { history: [failoverRecord({ agoMs: 5 * HOUR_MS })] },
    level: "ok",
    code: "failover",
  },
  {
    name: "mentions neither a switchover nor last week's failover",
    change: { history: [failoverRecord({ agoMs: 170 * HOUR_MS }), failoverRecord({ agoMs: 0, reason: "switchover" })] },
    level: "ok",
    code: null,
  },
  {
    name: "warns of a forced switchover, even after a harmless restart of the primary",
    change: {
      history: [
        failoverRecord({ agoMs: HOUR_MS, reason: "switchover", openedAtMs: null, possibleLoss: { kind: "forced" } }),
        failoverRecord({ agoMs: 0, from: 1, to: 1 }),
      ],
    },
    level: "warning",
    code: "failover",
  },

  // Backups.
  { name: "is ok without backups", change: { cluster: { backup: null } }, level: "ok", code: null },
  {
    name: "warns if WAL is not archived",
    change: {
      backupProblems: [{
        severity: "problem",
        code: "backup_upload",
        title: "WAL is not archived",
        text: "WAL is not archived. No route",
      }],
    },
    level: "warning",
    code: "backup_upload",
    advice: /pgraft ctl backup list/,
  },
  {
    name: "warns of an archive that is behind",
    change: {
      backupProblems: [{
        severity: "problem",
        code: "backup_behind",
        title: "the archive ends 5 min ago",
        text: "The archive ends 5 min ago: check it",
      }],
    },
    level: "warning",
    code: "backup_behind",
  },
  {
    name: "warns of a link that a backup cannot follow",
    change: {
      each: { 2: { uncopyable: [{ path: "/data/base/16384", reason: "the directory is missing or not readable" }] } },
    },
    level: "warning",
    code: "uncopyable_file",
    advice: /base\/16384/,
  },

  // Credentials. `FACTS_MS` is the current time.
  {
    name: "warns of a certificate that is about to expire",
    change: { measured: { certificates: [{ server: "api", path: "/c.pem", expiresAtMs: FACTS_MS + HOUR_MS }] } },
    level: "warning",
    code: "certificate_expiry",
  },
  {
    name: "warns of a token that is about to expire",
    change: { expiringTokens: [{ name: "old", expiresAtMs: 0 }, { name: "router", expiresAtMs: FACTS_MS + HOUR_MS }] },
    level: "warning",
    code: "token_expiry",
  },
  {
    name: "warns of a secret that a removed node still knows",
    change: { isSecretExposed: true },
    level: "warning",
    code: "secret_exposed",
  },

  // Databases and their settings.
  {
    name: "warns of sessions that wait for a lock",
    change: {
      measured: {
        locks: { sessions: 3, longestMs: 9000, database: "shop", holder: 77, holderState: "idle in transaction" },
      },
    },
    level: "warning",
    code: "locks",
    advice: /pgraft ctl database session terminate n1 77/,
  },
  {
    name: "warns of a setting made with ALTER SYSTEM",
    change: { server: { altered: ["work_mem"] } },
    level: "warning",
    code: "alter_system",
    advice: /pgraft ctl config adopt$/,
  },
  {
    name: "warns of an ALTER SYSTEM setting that pgraft overrides",
    change: { server: { altered: ["fsync"] } },
    level: "warning",
    code: "alter_system",
  },
  {
    name: "warns of an ALTER SYSTEM setting with which the server did not start",
    // pgraft has disabled this setting in order to start the server.
    change: { server: { disabled: ["huge_pages"] } },
    level: "warning",
    code: "alter_system_disabled",
    advice: /alter system reset huge_pages/,
  },
  {
    name: "warns of a node that lacks the files of an extension",
    change: { each: { 2: { lackingExtensions: [{ name: "cube", database: "app" }] } } },
    level: "warning",
    code: "extension",
    advice: /pgraft ctl database extension list --database app$/,
  },
  {
    name: "warns of a node with another collation version",
    change: { server: { otherCollations: [{ database: "app", recorded: "2.36", here: "2.41" }] } },
    level: "warning",
    code: "collation",
  },
  {
    name: "warns of a role whose client_min_messages hides warnings",
    change: { server: { hiddenWarnings: [{ role: "app", database: "shop" }] } },
    level: "warning",
    code: "hidden_warnings",
    advice: /alter role "app" in database "shop" reset client_min_messages/,
  },
  {
    name: "warns of a role with oversized default settings",
    change: { server: { oversizedDefaults: [{ role: "app", database: "shop" }] } },
    level: "warning",
    code: "oversized_defaults",
    advice: /alter role "app" in database "shop" reset all/,
  },
  {
    name: "warns of a database with oversized default settings",
    change: { server: { oversizedDefaults: [{ role: null, database: "shop" }] } },
    level: "warning",
    code: "oversized_defaults",
    advice: /alter database "shop" reset all/,
  },
];

for (const { name, change, level, code, advice } of CASES) {
  Deno.test(`the overview ${name}`, async (t) => {
    const cluster = clusterWith(change);

    const summary = summarizeCluster(cluster);

    const [first] = cluster.findings;
    assertEquals(summary.level, level);
    assertEquals(first?.code ?? null, code);
    if (advice) assertMatch(`${first?.text} $ ${first?.command}`, advice);
    // The headline of a healthy cluster has the backups' state, so the detail must not repeat it.
    if (level === "ok" && cluster.backup?.summary) assert(!summary.detail.includes(cluster.backup.summary));
    await assertWording(t, { headline: summary.text, text: first?.text, command: first?.command });
    // The command line, SQL and the metrics must show the same findings.
    await checkViewsAgree(t, change);
  });
}
