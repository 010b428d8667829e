// Tests the findings that are derived from facts about a cluster. Each case changes a healthy cluster: `member` patches
// n2, `measured` and `server` the primary n1, and `each` any node by ID.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { describeFinding } from "../../../cli/ctl/observe/findings.ts";
import { type HistoryRecord, NO_TAGS, type UpgradeStage } from "../../../pg/cluster/mod.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import {
  FACTS_MS,
  type FactsChange,
  factsWith,
  measuredWith,
  SAMPLE_SLOT,
  senderWith,
} from "../../../tests/kits/server/facts_kit.ts";
import { routerIn, routersWith } from "../../../tests/kits/server/router_poll_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { HEALTH } from "../../../tests/wording/patterns/health.ts";
import { ramdConditionOf } from "../../compat/ramd_status.ts";
import { JOB_RESPONSE } from "../../operations/schemas.ts";
import { CONNECT_FAILURE_TEXTS } from "../../router/data_path/connect_failure.ts";
import { type SelfTestJson, UNTESTED } from "../../router/self_test/schemas.ts";
import { formatAdmitCommand } from "../../router/unadmitted.ts";
import { rateCluster } from "../../sql/functions/health_monitor.ts";
import { type FindingCode, SEVERITIES, type SymptomJson } from "../../status/finding_schemas.ts";
import { tagsToJson } from "../../status/node.ts";
import { AGENT_UNREACHABLE_TEXT, type ClusterJson, type ServiceJson } from "../../status/schemas.ts";
import type { Measured } from "../measure/facts.ts";
import { findingsToAnnounce } from "../webhook/notifications.ts";
import { Findings, withFindings, withMeasurements } from "./findings.ts";
import { logFindings } from "./log.ts";
import { FINDINGS_GAUGE } from "./metrics.ts";
import { summarizeCluster } from "./summary.ts";

// The output of `ctl health` for a healthy cluster.
const HEALTHY = /^Healthy\n/;

const assertWording = wordingOf(import.meta.url);

const MB = 1024 ** 2;
const HOUR_MS = 3_600_000;
const SLOT = { ...SAMPLE_SLOT, name: "old", active: false, retained_bytes: 900 * MB, safe_bytes: null };
const DEGRADED = { mode: "quorum", standbys: [], required: 0, degraded: true } as const;
const NOSYNC = { tags: tagsToJson({ ...NO_TAGS, nosync: true }) };
const TIMED_OUT = CONNECT_FAILURE_TEXTS.timeout;
const FULL_DISK = { disks: [{ directory: "", path: "/data", usage: { freeBytes: 0, sizeBytes: 100 * MB } }] };

const FAILING = { state: "failing", error: "timed out", outages: 1 } as const;
const INTERMITTENT = { state: "intermittent", error: "timed out", outages: 2 } as const;

function routerWith(selfTest: Partial<SelfTestJson>): Pick<Measured, "routers"> {
  return { routers: { selfTest: { ...UNTESTED, ...selfTest } } };
}

function failover(agoMs: number, fields: Partial<HistoryRecord> = {}): HistoryRecord {
  const atMs = FACTS_MS - agoMs;
  return {
    from: 2,
    to: 1,
    reason: "node_down",
    detail: { kind: "error", text: "Gone" },
    possibleLoss: null,
    damage: [],
    lostAtMs: atMs,
    grantedAtMs: atMs,
    openedAtMs: atMs,
    gapMs: 420,
    ...fields,
  } as HistoryRecord;
}

function clusterWith(change: FactsChange): ClusterJson {
  const facts = factsWith(change);
  return withFindings(facts, new Findings().of(facts));
}

/** The level of the overview, the code of the first finding, and the command or setting that it must advise. */
type OverviewCase = readonly [
  name: string,
  change: FactsChange,
  level: string,
  code: FindingCode | null,
  advice?: RegExp,
];

const CASES: readonly OverviewCase[] = [
  ["a healthy cluster", {}, "ok", null],
  ["no backups", { cluster: { backup: null } }, "ok", null],
  [
    "the mode off",
    { cluster: { backup: null, sync: { mode: "off", standbys: [], required: 0, degraded: false } } },
    "ok",
    "asynchronous",
    /--allow-data-loss.*synchronous_commit = local/,
  ],
  [
    "no majority",
    {
      cluster: {
        has_quorum: false,
        service: {
          code: "no_quorum",
          writable: false,
          spare_nodes: 0,
          text: "Not writable: 1 of 3",
        },
      },
      member: { state: "stopped", status_message: AGENT_UNREACHABLE_TEXT, status_code: "unreachable" },
    },
    "down",
    "no_quorum",
    /sudo systemctl start pgraft/,
  ],
  [
    "no majority, seen from a second site",
    {
      secondSite: "west",
      cluster: {
        has_quorum: false,
        service: { code: "no_quorum", writable: false, spare_nodes: 0, text: "Not writable: 0 of 3" },
      },
    },
    "down",
    "no_quorum",
    /pgraft recover --site west/,
  ],
  [
    "a silent member",
    { member: { state: "stopped", status_message: AGENT_UNREACHABLE_TEXT, status_code: "unreachable" } },
    "warning",
    "node_unreachable",
    /systemctl start pgraft/,
  ],
  [
    "a failed server",
    { member: { state: "failed", status_message: "It can't start" } },
    "warning",
    "server",
    /pgraft ctl logs n2 --postgresql/,
  ],
  [
    "commits without a standby",
    { cluster: { sync: { mode: "quorum", standbys: [], required: 0, degraded: true } } },
    "warning",
    "degraded",
  ],
  [
    "a standby that its tag keeps from confirming commits",
    { cluster: { sync: DEGRADED }, ids: [1, 2], member: NOSYNC },
    "warning",
    "degraded",
    /pgraft ctl node tags n2 nosync=false cascade_from=none/,
  ],
  [
    "a tagged primary and one standby",
    { cluster: { sync: DEGRADED }, ids: [1, 2], each: { 1: NOSYNC } },
    "warning",
    "degraded",
    /node tags n1 /,
  ],
  [
    "a tagged primary, a tagged standby and a dead one",
    { cluster: { sync: DEGRADED }, each: { 1: NOSYNC, 2: NOSYNC, 3: { state: "stopped" } } },
    "warning",
    "degraded",
    /node tags n2 /,
  ],
  ["a little lag", { member: { lag_bytes: MB, replay_lag_bytes: MB } }, "ok", null],
  ["WAL that does not arrive", { member: { lag_bytes: 20 * MB } }, "warning", "lag"],
  [
    "a replay that stands still",
    { member: { replay_lag_bytes: 512 }, server: { senders: [senderWith(2, 1, 30_000)] } },
    "warning",
    "replay_lag",
  ],
  [
    "a standby that has caught up since it was measured",
    { server: { senders: [senderWith(2, 1, 30_000)] } },
    "ok",
    null,
  ],
  [
    "a full disk, before the server that it has stopped",
    { measured: FULL_DISK, member: { state: "failed", status_message: "No space" } },
    "warning",
    "disk",
    /du -xh/,
  ],
  [
    "a blocked table",
    {
      measured: {
        locks: { sessions: 3, longestMs: 9000, database: "shop", holder: 77, holderState: "idle in transaction" },
      },
    },
    "warning",
    "locks",
    /pgraft ctl database session terminate n1 77/,
  ],
  [
    "a subscription that fails",
    { measured: { failingSubscriptions: [{ id: 1, name: "feed", database: "shop", isReceiving: false, errors: 0 }] } },
    "warning",
    "subscription",
    /pgraft ctl logs n1 --postgresql/,
  ],
  ["a slot that holds the log", { server: { slots: [SLOT] } }, "warning", "slot", /pg_drop_replication_slot\('old'\)/],
  [
    "a certificate that ends",
    { measured: { certificates: [{ server: "api", path: "/c.pem", expiresAtMs: FACTS_MS + HOUR_MS }] } },
    "warning",
    "certificate_expiry",
  ],
  [
    "a router without a certificate",
    { measured: { ...routerWith(FAILING), routerLacksCertificate: true } },
    "warning",
    "router_failing",
    /auto_tls/,
  ],
  [
    "a token that expires",
    { expiringTokens: [{ name: "old", expiresAtMs: 0 }, { name: "router", expiresAtMs: FACTS_MS + HOUR_MS }] },
    "warning",
    "token_expiry",
  ],
  [
    "a link that a backup cannot follow",
    {
      each: { 2: { uncopyable: [{ path: "/data/base/16384", reason: "the directory is missing or not readable" }] } },
    },
    "warning",
    "uncopyable_file",
    /base\/16384/,
  ],
  ["a secret that stays valid after a removal", { isSecretExposed: true }, "warning", "secret_exposed"],
  [
    "archiving that stands still",
    {
      backupProblems: [{
        severity: "problem",
        code: "backup_upload",
        title: "WAL is not archived",
        text: "WAL is not archived. No route",
      }],
    },
    "warning",
    "backup_upload",
    /pgraft ctl backup list/,
  ],
  [
    "an archive that is behind",
    {
      backupProblems: [{
        severity: "problem",
        code: "backup_behind",
        title: "the archive ends 5 min ago",
        text: "The archive ends 5 min ago: check it",
      }],
    },
    "warning",
    "backup_behind",
  ],
  [
    "a primary that the configuration makes read-only",
    { server: { readOnlyFile: "/data/pgraft.conf" } },
    "down",
    "read_only",
    /pgraft ctl config set default_transaction_read_only=off$/,
  ],
  [
    "a setting that ALTER SYSTEM has made",
    { server: { altered: ["work_mem"] } },
    "warning",
    "alter_system",
    /pgraft ctl config adopt$/,
  ],
  [
    "a member that lacks the files of an extension",
    { each: { 2: { lackingExtensions: [{ name: "cube", database: "app" }] } } },
    "warning",
    "extension",
    /pgraft ctl database extension list --database app$/,
  ],
  [
    "a member with another C library",
    { server: { otherCollations: [{ database: "app", recorded: "2.36", here: "2.41" }] } },
    "warning",
    "collation",
  ],
  ["a setting of ALTER SYSTEM that pgraft overrides", { server: { altered: ["fsync"] } }, "warning", "alter_system"],
  [
    "a setting of ALTER SYSTEM with which the server did not start",
    { server: { disabled: ["huge_pages"] } },
    "warning",
    "alter_system_disabled",
    /alter system reset huge_pages/,
  ],
  [
    "a server that an operator has stopped",
    { each: { 2: { state: "stopped", status_message: "Stopped", maintenance: true, isKeptStopped: true } } },
    "warning",
    "server",
    /pgraft ctl node start n2$/,
  ],
  ["a pause", { cluster: { paused: true } }, "warning", "paused", /pgraft ctl failover resume/],
  ["maintenance", { member: { maintenance: true } }, "ok", "maintenance", /pgraft ctl node maintenance n2 off/],
  [
    "a running job",
    { jobs: [sampleOf(JOB_RESPONSE, { kind: "restart", state: "running", text: "Node 2 restarts" })] },
    "ok",
    "job",
  ],
  ["a failover in the night", { history: [failover(5 * HOUR_MS)] }, "ok", "failover"],
  [
    "a failover of last week, and a switchover",
    { history: [failover(170 * HOUR_MS), failover(0, { reason: "switchover" })] },
    "ok",
    null,
  ],
  [
    "a switchover that was forced, before a harmless restart",
    {
      history: [
        failover(HOUR_MS, { reason: "switchover", openedAtMs: null, possibleLoss: { kind: "forced" } }),
        failover(0, { from: 1 }),
      ],
    },
    "warning",
    "failover",
  ],
  ["standbys that may not be promoted", { candidates: 0 }, "warning", "no_candidate", /nofailover/],
  ["a server that can't be measured", { measured: { failure: "Timed out" } }, "warning", "state_unknown"],
  ["data members without a database", { cluster: { service: null } }, "down", "not_writable"],
  ["a member that does not serve yet", { member: { state: "cloning" } }, "warning", "server"],
  [
    "a standby that fetches WAL after its start",
    { member: { state: "running", status_message: "It takes WAL from the archive", status_code: "in_progress" } },
    "warning",
    "server",
  ],
  [
    "a standby that stands still",
    { member: { state: "running", status_message: "The primary gets no confirmations from it" } },
    "warning",
    "server",
  ],
  ["a member without a role yet", { member: { state: "running", role: "none" } }, "warning", "server"],
  [
    "a witness that is down",
    {
      member: { kind: "witness", state: "stopped", status_message: AGENT_UNREACHABLE_TEXT, status_code: "unreachable" },
    },
    "warning",
    "node_unreachable",
  ],
  [
    "a role hook that fails",
    {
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
    "warning",
    "role_hook",
  ],
  [
    "a role that gets no warnings",
    { server: { hiddenWarnings: [{ role: "app", database: "shop" }] } },
    "warning",
    "hidden_warnings",
    /alter role "app" in database "shop" reset client_min_messages/,
  ],
  [
    "a role with oversized defaults",
    { server: { oversizedDefaults: [{ role: "app", database: "shop" }] } },
    "warning",
    "oversized_defaults",
    /alter role "app" in database "shop" reset all/,
  ],
  [
    "a database with oversized defaults",
    { server: { oversizedDefaults: [{ role: null, database: "shop" }] } },
    "warning",
    "oversized_defaults",
    /alter database "shop" reset all/,
  ],
  [
    "standalone routers whose tests fail",
    { cluster: { routers: routersWith(routerIn("failing"), routerIn("failing", { address: "10.0.0.10" })) } },
    "warning",
    "standalone_router_failing",
    /connection timed out.*10\.0\.0\.10/,
  ],
  [
    "a standalone router whose tests fail on and off",
    { cluster: { routers: routersWith(routerIn("intermittent")) } },
    "warning",
    "standalone_router_intermittent",
  ],
  [
    "a standalone router that sends no result",
    { cluster: { routers: routersWith(routerIn("unknown")) } },
    "warning",
    "standalone_router_untested",
  ],
  [
    "a standalone router whose certificate has expired",
    { cluster: { routers: routersWith(routerIn("passing", { certificate_expires_at_ms: 1 })) } },
    "warning",
    "standalone_router_certificate",
  ],
  [
    "a standalone router that was lost while its tests failed",
    { cluster: { routers: routersWith(routerIn("failing", { lost_ms: 6000 })) } },
    "ok",
    "standalone_router_lost",
  ],
  [
    "standalone routers that pass, start or are drained",
    { cluster: { routers: routersWith(routerIn("passing"), routerIn("pending"), routerIn("drained")) } },
    "ok",
    null,
  ],
  [
    "a node's router that delays a switchover",
    { measured: { delayingRouters: { hasOwn: true, standalone: [] } } },
    "warning",
    "router_delay",
  ],
  [
    "a standalone router that delays a switchover",
    { measured: { delayingRouters: { hasOwn: false, standalone: [{ caller: "token app", host: "10.0.0.9" }] } } },
    "warning",
    "router_delay",
    /pgraft ctl token list/,
  ],
  [
    "a router that is full",
    { measured: routerWith({ ...FAILING, is_full: true }) },
    "warning",
    "router_failing",
    /node router/,
  ],
  [
    "a router that fails for no known cause",
    { each: { 2: routerWith(FAILING) } },
    "warning",
    "router_failing",
    /health doctor/,
  ],
  [
    "a router that hangs",
    { measured: { ...routerWith(FAILING), isRouterHung: true } },
    "warning",
    "router_failing",
    /systemctl restart pgraft/,
  ],
  ["a known cause without failed self-tests", { measured: { routerLacksCertificate: true } }, "ok", null],
  [
    "one standby's router that fails on and off",
    { each: { 2: routerWith(INTERMITTENT), 3: routerWith({ state: "passing" }) } },
    "warning",
    "router_intermittent",
  ],
  [
    "the only tested standby's router failing on and off",
    { each: { 2: routerWith(INTERMITTENT), 3: routerWith({ state: "drained" }) } },
    "warning",
    "router_intermittent",
  ],
  [
    "the routers of all standbys after a single outage",
    { each: { 2: routerWith({ ...INTERMITTENT, outages: 1 }), 3: routerWith({ ...INTERMITTENT, outages: 1 }) } },
    "warning",
    "router_intermittent",
  ],
  [
    "the routers of all standbys failing on and off",
    { each: { 2: routerWith(INTERMITTENT), 3: routerWith({ state: "passing", outages: 1 }) } },
    "warning",
    "primary_intermittent",
    /pgraft ctl failover/,
  ],
  [
    "a router that cannot connect to a standby",
    {
      measured: {
        routers: { selfTest: null, unreachableStandbys: [{ member: 2, standalone: null, reason: TIMED_OUT }] },
      },
    },
    "warning",
    "router_standby_unreachable",
    /health doctor/,
  ],
  [
    "advice about the setup",
    {
      ids: [1, 2],
      hba: ["host all all all trust"],
      measured: { maxOpenFiles: 10, withoutTls: ["api"], weakCommits: [{ role: "app", database: null }] },
      server: { isSlotWalUnlimited: true },
    },
    "ok",
    null,
  ],
];

for (const [name, change, level, code, advice] of CASES) {
  Deno.test(`the overview of ${name}`, async (t) => {
    const cluster = clusterWith(change);
    const summary = summarizeCluster(cluster);
    const [first] = cluster.findings;

    assertEquals([summary.level, first?.code ?? null], [level, code]);

    const claim = cluster.backup?.summary;
    if (claim && level === "ok") assertEquals(summary.detail.includes(claim), false);
    if (advice) assertMatch(`${first?.text} $ ${first?.command}`, advice);

    await assertWording(t, { headline: summary.text, text: first?.text, command: first?.command });
  });
}

const DEAD = {
  role: "none",
  state: "stopped",
  status_message: AGENT_UNREACHABLE_TEXT,
  status_code: "unreachable",
} as const;
const HUNG = { status_message: "PostgreSQL did not answer", status_code: "postgresql_unresponsive" } as const;
const CUT_OFF = {
  state: "running",
  status_message: "It does not reach PostgreSQL on node 1",
  unreachableUpstream: 1,
} as const;
const SEALED = { state: "waiting", status_message: "Sealed" } as const;
const BEHIND = [{ severity: "problem", code: "backup_behind", title: "the archive ends 5 min ago", text: "" }] as const;
const SLOT_OF_N2 = { ...SLOT, name: "pgraft_2", managed: true, safe_bytes: MB };

function notWritable(code: ServiceJson["code"], more: Partial<ClusterJson> = {}): Partial<ClusterJson> {
  return { service: { code, writable: false, spare_nodes: 0, text: "Not writable" }, ...more };
}

const HALTED = {
  role: "none",
  state: "stopped",
  status_message: "Under way: upgrade",
  status_code: "in_progress",
} as const;
const KEPT = {
  ...HALTED,
  postgresql_version: "15.18",
  status_message: "It keeps PostgreSQL 15",
  status_code: "error",
} as const;

function upgradeAt(stage: UpgradeStage, keptId?: number): Pick<FactsChange, "upgrade"> {
  const kept = keptId ? { id: keptId, incarnation: 1 } : null;
  return {
    upgrade: {
      stage,
      isDryRun: false,
      formerMajor: 15,
      isAnalyzed: false,
      failedAnalyses: 0,
      kept,
      steps: [{ stage, event: { kind: "preparing" }, atMs: 0 }],
      primary: { id: 1, incarnation: 1 },
      to: { major: 18, binDir: null },
    },
  };
}

Deno.test("the doctor does not advise a restart of a member that an upgrade has left on the old version", () => {
  for (const change of [upgradeAt("open", 2), upgradeAt("committed")]) {
    const findings = new Findings().of(factsWith({ ...change, each: { 2: KEPT }, isDoctor: true }));
    assertEquals(findings.filter(({ code }) => code === "old_postgresql" || code === "server"), []);
  }
});

/** Faults with several symptoms. Each finding is given as its code and member, then those of its consequences. */
const FAULTS: readonly (readonly [string, FactsChange, ...string[]])[] = [
  [
    "a dead standby and its slot",
    { each: { 2: DEAD }, server: { slots: [SLOT_OF_N2] } },
    "node_unreachable n2: slot n1",
  ],
  [
    "a dead standby, and a slot of somebody else",
    { each: { 2: DEAD }, server: { slots: [SLOT] } },
    "node_unreachable n2",
    "slot n1",
  ],
  [
    "a dead standby, and another that lags",
    { each: { 2: DEAD, 3: { lag_bytes: 99 * MB } } },
    "node_unreachable n2",
    "lag n3",
  ],
  [
    "the only standby dead",
    { ids: [1, 2], each: { 2: DEAD }, cluster: { sync: DEGRADED } },
    "node_unreachable n2: degraded",
  ],
  [
    "commits that wait for a dead standby",
    { each: { 2: DEAD }, cluster: notWritable("commits_blocked") },
    "node_unreachable n2: not_writable",
  ],
  [
    "a dead standby, and a primary that refuses logins",
    { each: { 2: DEAD }, cluster: notWritable("logins_refused") },
    "not_writable",
    "node_unreachable n2",
  ],
  [
    "a primary without free connections",
    { server: { connections: 95 }, cluster: notWritable("logins_refused") },
    "connections n1: not_writable",
  ],
  ["a starved node", { each: { 2: { cpuWaitMs: 1000, failure: "It did not answer" } } }, "cpu n2: state_unknown n2"],
  ["waits at the CPU limit", { each: { 1: { cpuWaitMs: 250 }, 2: { cpuWaitMs: 250, throttledAtCores: 1 } } }, "cpu n2"],
  ["the preparation of an upgrade", upgradeAt("preparing"), "upgrade"],
  [
    "the pause of an upgrade",
    {
      ...upgradeAt("paused"),
      each: { 1: HALTED, 2: HALTED, 3: HALTED },
      cluster: notWritable("no_primary", { primary: null }),
    },
    "upgrade: not_writable",
  ],
  [
    "a standby that dies in the pause of an upgrade",
    {
      ...upgradeAt("paused"),
      each: { 1: HALTED, 2: DEAD, 3: HALTED },
      cluster: notWritable("no_primary", { primary: null }),
    },
    "node_unreachable n2",
    "upgrade: not_writable",
  ],
  [
    "a member that keeps the old version, and its slot",
    { ...upgradeAt("open", 2), each: { 2: KEPT }, server: { slots: [SLOT_OF_N2] } },
    "rollback_standby n2: slot n1",
  ],
  ["a dead member that keeps the old version", { ...upgradeAt("open", 2), each: { 2: DEAD } }, "node_unreachable n2"],
  ["an upgrade that is not finished", upgradeAt("open"), "upgrade_files"],
  ["the last candidate dead", { each: { 2: DEAD }, candidates: 0 }, "node_unreachable n2: no_candidate"],
  [
    "a dead standby that was no candidate",
    { each: { 2: { ...DEAD, tags: { nofailover: true } } }, candidates: 0 },
    "node_unreachable n2",
    "no_candidate",
  ],
  [
    "a frozen server",
    { each: { 2: { ...HUNG, lag_bytes: 99 * MB } }, server: { slots: [SLOT_OF_N2] } },
    "server n2: slot n1, lag n2",
  ],
  [
    "a cascade behind a standby that lags",
    { each: { 2: { lag_bytes: 99 * MB }, 3: { lag_bytes: 99 * MB, upstream_id: 2 } } },
    "lag n2: lag n3",
  ],
  [
    "a dead primary while failover is paused",
    {
      each: { 1: DEAD, 2: CUT_OFF, 3: CUT_OFF },
      cluster: notWritable("primary_unresponsive", { paused: true }),
      backupProblems: BEHIND,
    },
    "node_unreachable n1: not_writable, server n2, server n3, backup_behind",
    "paused",
  ],
  [
    "a dead primary, and a standby with a fault of its own",
    { each: { 1: DEAD, 2: CUT_OFF, 3: HUNG }, cluster: notWritable("primary_unresponsive") },
    "node_unreachable n1: not_writable, server n2",
    "server n3",
  ],
  [
    "a failover that waits",
    {
      each: { 1: DEAD, 2: SEALED, 3: SEALED },
      cluster: notWritable("no_primary", { primary: null }),
      history: [failover(0, { from: 1, grantedAtMs: null, openedAtMs: null })],
    },
    "node_unreachable n1: not_writable, server n2, server n3",
  ],
  [
    "a restart of the primary",
    {
      each: { 1: SEALED, 2: SEALED },
      cluster: notWritable("no_primary", { primary: null }),
      history: [failover(0, { from: 1, grantedAtMs: null, openedAtMs: null })],
    },
    "not_writable: server n1, server n2",
  ],
  ["a firewall between a standby and a primary that works", { each: { 2: CUT_OFF } }, "server n2"],
  [
    "a lost majority, seen by a standby",
    { each: { 1: DEAD, 2: CUT_OFF, 3: DEAD }, cluster: notWritable("no_quorum"), backupProblems: BEHIND },
    "no_quorum: server n2, backup_behind",
  ],
  [
    "a lost majority, seen by the primary",
    { each: { 1: { open: false, status_message: "Closed" }, 2: DEAD, 3: DEAD }, cluster: notWritable("no_quorum") },
    "no_quorum: server n1",
  ],
  [
    "a primary's full disk",
    {
      each: { 1: { ...FULL_DISK, state: "failed", status_message: "No space" }, 2: CUT_OFF },
      cluster: notWritable("primary_unresponsive"),
    },
    "disk n1: not_writable, server n1, server n2",
  ],
  [
    "a failed server on a disk that has space left",
    {
      each: {
        2: { ...HUNG, disks: [{ directory: "", path: "/data", usage: { freeBytes: 99 * MB, sizeBytes: 9999 * MB } }] },
      },
    },
    "disk n2",
    "server n2",
  ],
  [
    "a disk that refuses writes although it has space",
    {
      measured: {
        isRaftDiskFull: true,
        disks: [{ directory: "node", path: "/data", usage: { freeBytes: 99 * MB, sizeBytes: 100 * MB } }],
      },
    },
    "disk n1",
  ],
  [
    "a dead primary, and a standby that can't be measured",
    { each: { 1: DEAD, 2: { failure: "Timed out" } }, cluster: notWritable("primary_unresponsive") },
    "node_unreachable n1: not_writable",
    "state_unknown n2",
  ],
  ["a standby that runs and does not stream", { each: { 2: { state: "running" } } }, "server n2"],
  ["keys near their quota", { keys: { bytes: 90, quotaBytes: 100 } }, "kv_quota"],
];

for (const [name, change, ...expected] of FAULTS) {
  Deno.test(`the findings of ${name}: ${expected.join("; ")}`, () => {
    const nameOf = ({ code, member }: SymptomJson): string => member ? `${code} ${member}` : code;
    const { findings } = clusterWith(change);

    assertEquals(
      findings.map((entry) => [nameOf(entry), entry.consequences.map(nameOf).join(", ")].filter(Boolean).join(": ")),
      expected,
    );

    for (const { text, consequences } of findings) {
      for (const { title } of consequences) assertStringIncludes(text, title);
    }
  });
}

Deno.test("a cause that stops writes is shown as an outage in the overview, SQL and the metrics", async (t) => {
  const cluster = clusterWith({ each: { 1: DEAD }, cluster: notWritable("primary_unresponsive") });
  await assertWording(t, cluster.findings[0]?.text);
  assertEquals([summarizeCluster(cluster).level, rateCluster(cluster).overall_status], ["down", "critical"]);
  assertEquals(FINDINGS_GAUGE.read(cluster.findings), [
    { labels: { code: "node_unreachable", severity: "problem", node: "n1", cause: "" }, value: 1 },
    { labels: { code: "not_writable", severity: "problem", node: "", cause: "node_unreachable" }, value: 1 },
  ]);
});

Deno.test("the doctor does not call a check ok whose finding is listed under its cause", () => {
  const { checks } = new Findings().byCheck(factsWith({ each: { 2: { ...FULL_DISK, ...HUNG } }, isDoctor: true }));
  const failed = checks.filter(({ status }) => status === "problem");

  assertEquals(failed.map(({ name, findings }) => [name, findings.length]), [["nodes", 0], ["disks", 1]]);
});

Deno.test("SQL does not count a member with a problem as healthy", () => {
  assertEquals(rateCluster(clusterWith({ each: { 2: HUNG } })).healthy_nodes, 2);
});

Deno.test("a cluster is not healthy until the disks and the server of every member were measured", () => {
  const facts = factsWith();
  const unknownDisk = { directory: "", path: "/data", usage: null };

  for (const measured of [{}, { disks: [] }, { ...measuredWith(), disks: [unknownDisk] }]) {
    const members = facts.members.map(({ disks: _disks, server: _server, ...entry }) =>
      withMeasurements(entry, measured)
    );
    assertEquals(
      new Findings().of({ ...facts, members }).map(({ code, severity }) => `${code} ${severity}`),
      Array(3).fill("state_unknown problem"),
    );
  }
});

Deno.test("ctl, the web UI, SQL, ramd, the metrics and the doctor agree on every case", async () => {
  for (const [name, change] of [...CASES, ...FAULTS]) {
    const cluster = clusterWith(change);
    const { findings } = cluster;
    const [problems = [], warnings = []] = SEVERITIES.map((severity) =>
      findings.filter((entry) => entry.severity === severity)
    );
    const isHealthy = problems.length === 0;
    const node = fakeRoutes({ "GET /v1/cluster": cluster, "GET /v1/status": {} });

    const health = await ctl(["health"], node);
    assertEquals(health.code, !cluster.has_quorum ? 3 : isHealthy ? 0 : 1, name);

    const status = await ctl(["status"], node);
    assertEquals(HEALTHY.test(health.out), HEALTH.healthy.test(status.out), name);

    if (!isHealthy) assertEquals(HEALTHY.test(health.out), false, name);
    for (const { out } of [health, status]) {
      assertEquals(
        [...out.matchAll(/^ *(?:problem|warning): .*/gm)].map(([line]) => line.trim()),
        [...problems, ...warnings].map(describeFinding),
        name,
      );
    }

    const isAllWell = isHealthy && warnings.length === 0;
    assertEquals(summarizeCluster(cluster).level === "ok", isAllWell, name);

    assertEquals(ramdConditionOf(cluster), isHealthy ? "operational" : "degraded", name);

    const sql = rateCluster(cluster);
    assertEquals([sql.overall_status === "ok", sql.errors.length, sql.warnings.length], [
      isAllWell,
      problems.length,
      warnings.length,
    ], name);
    assertEquals(sql.overall_status === "critical", summarizeCluster(cluster).level === "down", name);

    assertEquals(
      FINDINGS_GAUGE.read(findings),
      findings.flatMap((entry) =>
        [entry, ...entry.consequences].map(({ code, severity, member }, at) => ({
          labels: { code, severity, node: member ?? "", cause: at === 0 ? "" : entry.code },
          value: 1,
        }))
      ),
      name,
    );

    const doctor = new Findings().byCheck(factsWith({ ...change, isDoctor: true })).checks.flatMap((entry) =>
      entry.findings
    );

    for (const { code, member } of findings) {
      assert(doctor.some((entry) => entry.code === code && entry.member === member), `${name}: ${code}`);
    }
  }
});

Deno.test("whatever needs an operator is a problem", () => {
  const config = { version: 1, pending_restart: [], pending_on_primary: [], error: "too large" };
  const changes: FactsChange[] = [
    { cluster: { paused: true } },
    { cluster: { service: { code: "no_leader", writable: false, spare_nodes: 0, text: "" } } },
    { cluster: { sync: { mode: "quorum", standbys: [], required: 0, degraded: true } } },
    { member: { state: "starting" } },
    { member: { state: "stopped", maintenance: true } },
    { member: { status_message: "It waits" } },
    { member: { config } },
    { backupProblems: [{ severity: "problem", code: "backup_wal_missing", title: "", text: "" }] },
  ];

  for (const change of changes) {
    assertEquals(clusterWith(change).findings[0]?.severity, "problem", JSON.stringify(change));
  }
});

Deno.test("the tag to clear is that of a member that streams", () => {
  const each = { 2: { ...NOSYNC, state: "stopped" }, 3: NOSYNC } as const;
  const { findings } = clusterWith({ cluster: { sync: DEGRADED }, each });

  assertMatch(findings.find(({ code }) => code === "degraded")?.command ?? "", /node tags n3 /);
});

Deno.test("a dead member gives one finding, whatever was last measured of it", () => {
  const facts = factsWith({
    member: {
      state: "stopped",
      status_message: AGENT_UNREACHABLE_TEXT,
      status_code: "unreachable",
      lag_bytes: 99 * MB,
    },
  });
  const stale = measuredWith({ measured: { ...FULL_DISK, failure: "Timed out" } });
  const members = facts.members.map((entry) => entry.id === 2 ? withMeasurements(entry, stale) : entry);

  assertEquals(new Findings().of({ ...facts, members }).map(({ code }) => code), ["node_unreachable"]);
});

Deno.test("standalone routers raise one warning for each token and trouble, and never a problem", () => {
  const hostile = Array.from({ length: 100 }, () => routerIn("failing", { certificate_expires_at_ms: 1 }));
  const routers = routersWith(...hostile, routerIn("failing", { token: "shop" }));

  const { findings } = clusterWith({ cluster: { routers } });

  assertEquals(findings.map(({ code, severity }) => [code, severity]), [
    ["standalone_router_failing", "warning"],
    ["standalone_router_failing", "warning"],
    ["standalone_router_certificate", "warning"],
  ]);
});

Deno.test("a standalone router's failing tests are a consequence of a primary that is down", () => {
  const routers = routersWith(routerIn("failing"));

  const { findings } = clusterWith({ each: { 1: DEAD }, cluster: notWritable("primary_unresponsive", { routers }) });

  assertEquals(findings.map(({ code }) => code), ["node_unreachable"]);
  assert(findings[0]?.consequences.some(({ code }) => code === "standalone_router_failing"));
});

Deno.test("a hundred abandoned slots make five findings, and do not hide a lost one", () => {
  const slots = Array.from(
    { length: 100 },
    (_, at) => ({ ...SLOT, name: `s${at}`, ...at === 99 && { wal_status: "lost" } }),
  );
  const { findings } = clusterWith({ server: { slots } });

  assertEquals(findings.map(({ code }) => code), ["slot_lost", "slot", "slot", "slot", "slot"]);

  const gauge = FINDINGS_GAUGE.read(findings);
  assert(Array.isArray(gauge));
  assertEquals(gauge.map(({ value }) => value), [1, 4]);
});

Deno.test("a finding keeps its time while its numbers change or a measurement is missing, but not after it was fixed", () => {
  const findings = new Findings();
  const since = (seconds: number, lagBytes: number): number | undefined =>
    findings.of(factsWith({ nowMs: seconds * 1000, member: { lag_bytes: lagBytes } }))[0]?.since_ms;

  assertEquals([since(1, 1e8), since(6, 2e8), since(11, 0), since(16, 3e8), since(21, 0), since(60, 1e8)], [
    1000,
    1000,
    undefined,
    1000,
    undefined,
    60_000,
  ]);
});

Deno.test("a cluster with a member that can't be measured is not healthy", () => {
  const { findings } = clusterWith({ measured: { failure: "Timed out" } });
  assertEquals(findings.map(({ code, severity }) => [code, severity]), [["state_unknown", "problem"]]);
});

Deno.test("a version that all members refuse is one finding, and so one message", () => {
  const config = { version: 2, pending_restart: [], pending_on_primary: [], error: "no such tablespace" };
  const findings = new Findings().of(factsWith({ each: { 1: { config }, 2: { config }, 3: { config } } }));

  assertEquals(findingsToAnnounce(findings).map(({ code }) => code), ["config"]);
});

Deno.test("a finding and each of its consequences are logged as separate events", () => {
  const { findings } = clusterWith({ each: { 1: DEAD }, cluster: notWritable("primary_unresponsive") });
  const [root] = findings;

  assert(root && root.consequences.length > 0);

  const events: unknown[] = [];
  logFindings((_level, code, _message, fields) => {
    events.push([code, fields?.affected_node ?? null, fields?.caused_by]);
    assert(fields?.detail !== root.text);
  }, [root]);

  assertEquals(events, [
    [root.code, root.member, undefined],
    ...root.consequences.map(({ code, member }) => [code, member, root.code]),
  ]);
});

Deno.test("routers that cannot connect to a standby share one finding, which names a few and blames no node", async (t) => {
  const unreachableStandbys = [1, 2, 3, 4, 5, 6].map((number) => ({
    member: 2,
    standalone: { caller: "token app", host: `10.0.1.${number}` },
    reason: TIMED_OUT,
  }));

  const { findings } = clusterWith({ measured: { routers: { selfTest: null, unreachableStandbys } } });

  assertEquals(findings.map(({ code, member }) => [code, member]), [["router_standby_unreachable", null]]);
  await assertWording(t, findings.map(({ title, text }) => ({ title, text })));
});

Deno.test("a router's report is ignored if it names the primary or an unknown node as an unreachable standby", () => {
  const unreachableStandbys = [1, 99].map((member) => ({ member, standalone: null, reason: TIMED_OUT }));

  const { findings } = clusterWith({ measured: { routers: { selfTest: null, unreachableStandbys } } });

  assertEquals(findings, []);
});

Deno.test("routers that no pg_hba rule admits are one warning, which names each once", async (t) => {
  const standalone = { caller: "token web", address: "10.1.0.5", command: formatAdmitCommand("10.1.0.5", true) };
  const own = { caller: null, address: "10.2.0.3", command: formatAdmitCommand("10.2.0.3", true) };

  const { findings } = clusterWith({
    each: {
      2: { routers: { selfTest: null, unadmitted: [standalone] } },
      3: { routers: { selfTest: null, unadmitted: [own, standalone] } },
    },
  });

  assertEquals(findings.map(({ code, severity }) => [code, severity]), [["hba_router_address", "warning"]]);
  await assertWording(t, findings.map(describeFinding));
});

Deno.test("a node without a current report is not described as starting", () => {
  const { findings } = clusterWith({
    each: { 2: { state: "starting", status_message: "no status", status_code: "error" } },
  });

  assertEquals(findings[0]?.title, "PostgreSQL on n2 is not known to be ready");
});

Deno.test("during an outage, an earlier failover is shown only if it may have lost commits", () => {
  const codesOf = (possibleLoss: HistoryRecord["possibleLoss"], cluster: Partial<ClusterJson>): string[] =>
    clusterWith({ history: [failover(HOUR_MS, { possibleLoss })], cluster }).findings.map(({ code }) => code);
  assertEquals(codesOf(null, {}), ["failover"]);
  assertEquals(codesOf(null, notWritable("primary_unresponsive")), ["not_writable"]);
  assertEquals(codesOf({ kind: "forced" }, notWritable("primary_unresponsive")), ["not_writable", "failover"]);
});

Deno.test("a crash does not inherit the start time of an earlier condition of the same server", () => {
  const findings = new Findings();
  findings.of(factsWith({ nowMs: 1000, each: { 2: HUNG } }));
  const [crash] = findings.of(factsWith({ nowMs: 6000, each: { 2: { ...HUNG, state: "failed" } } }));

  assertEquals([crash?.code, crash?.since_ms], ["server", 6000]);
});

Deno.test("standbys that wait for the new primary are consequences of the outage, and not unhealthy", async (t) => {
  const waiting = { state: "running", status_message: "Waiting", status_code: "error", awaitsPrimary: true } as const;
  const { findings } = clusterWith({
    each: { 2: waiting, 3: waiting },
    cluster: notWritable("no_primary", { primary: null }),
  });

  assertEquals(findings.map(({ code }) => code), ["not_writable"]);
  await assertWording(t, findings[0]?.consequences.map(({ title }) => title));
});
