// Tests the doctor, which examines a cluster more deeply than its status does. It groups its findings into checks, such
// as "disks". A check's status is that of its worst finding: problem, warning, or ok if the finding is only a notice.
//
// Each case changes a healthy cluster of the primary n1 and the standbys n2 and n3, which run pgraft 0.10.0 and
// PostgreSQL 17.10. In a change, `measured` and `server` describe n1's host and PostgreSQL, and `member` describes n2.
// `each` describes any node by its ID, and `ids` lists the nodes. The pg_hba rules in `hba` are named r0, r1 and so on.

import { assertEquals, assertMatch } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { FACTS_MS, type FactsChange, factsWith, SAMPLE_SLOT } from "../../../tests/kits/server/facts_kit.ts";
import { UNREACHABLE } from "../../../tests/kits/server/findings_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { FindingCode } from "../../status/finding_schemas.ts";
import type { LinkFacts } from "../measure/facts.ts";
import type { SlotFacts } from "../measure/server_facts.ts";
import type { DoctorJson } from "../schemas.ts";
import { Findings } from "./findings.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const GB = 1024 ** 3;
const DAY_MS = 86_400_000;
const SYNC = { mode: "quorum", standbys: [], required: 1, degraded: false } as const;
const APPLIED_CONFIG = { version: 1, pending_on_primary: [], pending_restart: [], error: null };

/** Runs all checks of the doctor on the changed cluster. */
function diagnose(change: FactsChange): DoctorJson["checks"] {
  return new Findings().byCheck(factsWith({ ...change, isDoctor: true })).checks;
}

/** One disk, which holds both the data directory and pg_wal. */
function disk({ freeGb, sizeGb }: { freeGb: number; sizeGb: number }): FactsChange {
  const usage = { freeBytes: freeGb * GB, sizeBytes: sizeGb * GB };
  return { measured: { disks: ["/d", "/d/pg_wal"].map((path) => ({ directory: "", path, usage })) } };
}

/** A disk with plenty of space, and with so many of its million inodes free. */
function diskWithFreeInodes(freeInodes: number): FactsChange {
  const usage = { freeBytes: 90 * GB, sizeBytes: 100 * GB, freeInodes, totalInodes: 1_000_000 };
  // A file was deleted between the measurements of the disk's two directories.
  const disks = [
    { directory: "", path: "/d", usage },
    { directory: "", path: "/d/pg_wal", usage: { ...usage, freeInodes: freeInodes + 1 } },
  ];
  return { measured: { disks } };
}

/** Three equal hosts. */
function hosts({ memoryGb, sharedBuffers }: { memoryGb: number; sharedBuffers: string }): FactsChange {
  const machine = {
    memoryBytes: memoryGb * GB,
    cores: 2,
    diskBytes: GB,
    shmBytes: GB,
    isRotating: false,
    hasStatements: true,
  };
  return { measured: { machine }, server: { sharedBuffers }, each: { 2: { machine }, 3: { machine } } };
}

/** The result of n1's attempt to connect to n2, by default to its Raft port. `aheadMs` describes n2's clock. */
function linkToN2(change: Partial<LinkFacts>): FactsChange {
  return { measured: { links: [{ to: 2, port: "Raft", address: "b:7", error: null, ...change }] } };
}

/** The certificate's path, "/a b", has a space, which a suggested command must quote. */
function certificateExpiringIn({ days }: { days: number }): FactsChange {
  return { measured: { certificates: [{ server: "api", path: "/a b", expiresAtMs: FACTS_MS + days * DAY_MS }] } };
}

/** A replication slot on n1. By default it is named s, is active, and may retain another gigabyte of WAL. */
function slot(change: Partial<SlotFacts>): FactsChange {
  return { server: { slots: [{ ...SAMPLE_SLOT, ...change }] } };
}

/** A logical slot on n1, by default with `failover = true`. */
function logicalSlot(change: Partial<SlotFacts> = {}): FactsChange {
  return slot({ type: "logical", database: "a", isFailover: true, ...change });
}

const HARMLESS: Record<string, FactsChange> = {
  "a healthy cluster": {},
  // Tuning is advised from 1 GB of memory, and cache warming for databases from 1 GB.
  "the default shared_buffers on a small host": hosts({ memoryGb: 0.5, sharedBuffers: "128MB" }),
  "shared_buffers of a quarter of the memory": hosts({ memoryGb: 0.75, sharedBuffers: "192MB" }),
  "a small database without cache warming": { measured: { unwarmedDatabases: [{ name: "shop", bytes: GB / 2 }] } },
  "a disk with 15% of its space free": disk({ freeGb: 15, sizeGb: 100 }),
  "a disk with 15% of its inodes free": diskWithFreeInodes(150_000),
  // The limit is one second, after subtracting half of the round trip.
  "a clock difference that a slow round trip may explain": linkToN2({ clock: { aheadMs: 1400, roundTripMs: 900 } }),
  "clear-text passwords over TLS": { hba: ["hostssl all all all password", "host all all all reject"] },
  "a replication rule after one for all databases": { hba: ["host all all all md5", "host replication b all md5"] },
  "pg_hba rules that overlap only partly": {
    hba: ["host a all 10.0.0.0/16 md5", "host a b 10.0.0.0/8 md5", "host c b 10.0.0.0/16 md5"],
  },
  "a certificate with more than two weeks left": certificateExpiringIn({ days: 15 }),
  "an inactive slot that pgraft manages": slot({ managed: true, active: false }),
  // PostgreSQL copies a failover slot to the standbys. It is not usable if it is temporary or invalidated.
  "a failover slot that is not usable": logicalSlot({ isUsable: false }),
  "an inactive copy of a failover slot": logicalSlot({ active: false, isCopy: true, isUsable: false }),
  "a multixact age of one billion": { server: { oldestMultixactAge: 1e9 } },
};

for (const [name, change] of Object.entries(HARMLESS)) {
  Deno.test(`the doctor accepts ${name}`, () => {
    const findings = diagnose(change).flatMap((check) => check.findings);

    assertEquals(findings, []);
  });
}

interface Fault {
  readonly name: string;
  readonly change: FactsChange;
  /** The only finding, with the name and status of its check. */
  readonly expected: { code: FindingCode; check: string; status: string; member?: string };
  /** What the finding's title, text and command must mention. */
  readonly mentions?: RegExp;
}

const FAULTS: readonly Fault[] = [
  {
    name: "a cluster without backups",
    change: { cluster: { backup: null } },
    expected: { code: "no_backups", check: "backups", status: "warning" },
    mentions: /backup setup/,
  },

  // Nodes and the network.
  {
    name: "a lost quorum",
    change: { cluster: { has_quorum: false, service: null } },
    expected: { code: "no_quorum", check: "nodes", status: "problem" },
  },
  {
    name: "commits without a synchronous standby",
    change: { cluster: { sync: { ...SYNC, degraded: true } } },
    expected: { code: "degraded", check: "nodes", status: "problem" },
  },
  {
    name: "a cluster of only two nodes",
    change: { ids: [1, 2] },
    expected: { code: "few_voters", check: "nodes", status: "warning" },
    mentions: /token join/,
  },
  {
    name: "a failed measurement",
    change: { measured: { server: null, failure: "hung" } },
    expected: { code: "state_unknown", check: "nodes", status: "problem", member: "n1" },
    mentions: /hung/,
  },
  {
    name: "an unreachable Raft port",
    change: linkToN2({ address: "b:7", error: "timeout" }),
    expected: { code: "unreachable", check: "reachability", status: "problem", member: "n1" },
    mentions: /nc -zv b 7/,
  },
  {
    name: "an unreachable PostgreSQL port",
    change: linkToN2({ port: "PostgreSQL", error: "refused" }),
    expected: { code: "unreachable", check: "reachability", status: "problem" },
    mentions: /\[postgresql\]/,
  },
  {
    name: "a clock that is behind",
    // The finding is about n1, so it is behind if n2 is ahead.
    change: linkToN2({ clock: { aheadMs: 1400, roundTripMs: 2 } }),
    expected: { code: "clock", check: "clocks", status: "warning", member: "n1" },
  },
  {
    name: "a clock that is ahead",
    change: linkToN2({ clock: { aheadMs: -5000, roundTripMs: 2 } }),
    expected: { code: "clock", check: "clocks", status: "warning" },
    mentions: /set-ntp/,
  },

  // Versions.
  {
    name: "an older pgraft than on the other nodes",
    change: { measured: { version: "0.9.0" } },
    expected: { code: "old_pgraft", check: "versions", status: "warning", member: "n1" },
    mentions: /0\.10\.0/,
  },
  {
    name: "a PostgreSQL release that can lose commits",
    change: { member: { postgresql_version: "17.4" } },
    expected: { code: "unsafe_postgresql", check: "versions", status: "problem", member: "n2" },
    mentions: /17\.5.*restart n2/,
  },
  {
    name: "an older PostgreSQL than on the other nodes",
    change: { member: { postgresql_version: "17.9" } },
    expected: { code: "old_postgresql", check: "versions", status: "warning", member: "n2" },
    mentions: /17\.10/,
  },
  {
    name: "a PostgreSQL version past its end of life",
    change: { postgres: "14.20" },
    expected: { code: "end_of_life", check: "versions", status: "warning" },
  },

  // Disks.
  {
    name: "less than 15% of free space as a warning",
    change: disk({ freeGb: 14, sizeGb: 100 }),
    expected: { code: "disk", check: "disks", status: "warning" },
  },
  {
    name: "less than 5% of free space as a problem",
    change: disk({ freeGb: 4, sizeGb: 100 }),
    expected: { code: "disk", check: "disks", status: "problem" },
  },
  {
    name: "less free space than max_wal_size",
    // Half of the disk is free, but max_wal_size is 1 GB.
    change: disk({ freeGb: 0.5, sizeGb: 1 }),
    expected: { code: "disk", check: "disks", status: "warning" },
    mentions: /max_wal_size/,
  },
  {
    name: "less than 15% of free inodes as a warning",
    change: diskWithFreeInodes(149_000),
    expected: { code: "disk", check: "disks", status: "warning" },
    mentions: /is low on inodes.*du --inodes/,
  },
  {
    name: "less than 5% of free inodes as a problem",
    change: diskWithFreeInodes(49_000),
    expected: { code: "disk", check: "disks", status: "problem" },
    mentions: /is low on inodes/,
  },
  {
    name: "a disk without free inodes as full",
    change: diskWithFreeInodes(0),
    expected: { code: "disk", check: "disks", status: "problem" },
    mentions: /is full.* 0 of 1000000 inodes free.*du --inodes/,
  },
  {
    name: "a disk that cannot be measured",
    change: { measured: { disks: [{ directory: "", path: "/d", usage: null }] } },
    expected: { code: "disk_unknown", check: "disks", status: "problem" },
    mentions: /df -h/,
  },

  // Limits. The doctor advises doubling an exhausted one.
  {
    name: "a low limit of open files",
    // At least 4096 are needed.
    change: { measured: { maxOpenFiles: 1024 } },
    expected: { code: "open_files", check: "limits", status: "warning" },
    mentions: /LimitNOFILE/,
  },
  {
    name: "the use of 80% of the connections as a warning",
    // `connectionLimit` is what max_connections leaves to ordinary clients.
    change: { server: { connections: 76, connectionLimit: 95, maxConnections: 100 } },
    expected: { code: "connections", check: "limits", status: "warning" },
    mentions: /max_connections=200/,
  },
  {
    name: "the use of all connections as a problem",
    change: { server: { connections: 95, connectionLimit: 95, maxConnections: 100 } },
    expected: { code: "connections", check: "limits", status: "problem" },
  },
  {
    name: "the use of all replication slots",
    change: { server: { slots: [SAMPLE_SLOT], maxSlots: 1 } },
    expected: { code: "slot_count", check: "limits", status: "warning" },
    mentions: /max_replication_slots=2/,
  },

  // pg_hba rules.
  {
    name: "the lack of any pg_hba rule",
    change: { hba: [] },
    expected: { code: "hba_no_clients", check: "hba", status: "warning" },
    mentions: /config hba add/,
  },
  {
    name: "trust for a network as a problem",
    change: { hba: ["host all all 10.0.0.0/8 trust"] },
    expected: { code: "hba_trust", check: "hba", status: "problem" },
    mentions: /hba\.r0=/,
  },
  {
    name: "trust for a loopback address with the mask /0 as a problem",
    change: { hba: ["host all all 127.0.0.1/0 trust"] },
    expected: { code: "hba_trust", check: "hba", status: "problem" },
  },
  {
    name: "trust for loopback as a warning",
    change: { hba: ["host all all ::1/128 trust"] },
    expected: { code: "hba_trust", check: "hba", status: "warning" },
  },
  {
    name: "clear-text passwords without TLS",
    change: { hba: ["host all all all password"] },
    expected: { code: "hba_password", check: "hba", status: "warning" },
  },
  {
    name: "a rule after one that matches everything",
    change: { hba: ["host all all all md5", "host a b all reject"] },
    expected: { code: "hba_unused", check: "hba", status: "warning" },
    mentions: /remove r1/,
  },
  {
    name: "a hostssl rule after one that matches all TLS connections",
    change: { hba: ["hostssl all all all md5", "hostssl a b 10.1.0.0/16 md5"] },
    expected: { code: "hba_unused", check: "hba", status: "warning" },
    mentions: /remove r1/,
  },
  {
    name: "a rule for a subnet of an earlier rule's network",
    change: { hba: ["host a all 10.0.0.0/8 md5", "hostssl a b 10.1.0.0/16 reject"] },
    expected: { code: "hba_unused", check: "hba", status: "warning" },
    mentions: /remove r1/,
  },

  // Certificates.
  {
    name: "a certificate with less than two weeks left",
    change: certificateExpiringIn({ days: 13 }),
    expected: { code: "certificate", check: "certificates", status: "warning" },
    mentions: /'\/a b'$/,
  },
  {
    name: "an expired certificate",
    change: certificateExpiringIn({ days: -1 }),
    expected: { code: "certificate_expiry", check: "certificates", status: "problem" },
  },
  {
    name: "an API without TLS",
    change: { measured: { withoutTls: ["api"] } },
    expected: { code: "no_tls", check: "certificates", status: "warning" },
    mentions: /\[api\]/,
  },

  // Replication slots.
  {
    name: "an inactive slot",
    change: slot({ name: "s", active: false }),
    expected: { code: "slot", check: "slots", status: "warning" },
    mentions: / ctl sql query -m n1 .*pg_drop_replication_slot\('s'\)/,
  },
  {
    name: "a slot that retains most of the WAL that it may",
    // `safe_bytes` is how much more it may retain.
    change: slot({ retained_bytes: 2 * GB, safe_bytes: GB }),
    expected: { code: "slot", check: "slots", status: "warning" },
  },
  {
    name: "a lost slot",
    change: slot({ wal_status: "lost" }),
    expected: { code: "slot_lost", check: "slots", status: "problem" },
  },
  {
    name: "slots that may retain unlimited WAL",
    change: { server: { isSlotWalUnlimited: true } },
    expected: { code: "slot_unlimited", check: "slots", status: "warning" },
  },
  {
    name: "a logical slot without failover",
    change: logicalSlot({ isFailover: false }),
    expected: { code: "slot_failover", check: "slots", status: "warning", member: "n1" },
    mentions: / psql -h \/run\/pg .*"s" \(FAILOVER true\)/,
  },
  {
    name: "a logical slot on a PostgreSQL too old for failover slots",
    change: logicalSlot({ isFailover: null }),
    expected: { code: "slot_failover", check: "slots", status: "warning", member: "n1" },
    mentions: /ctl upgrade/,
  },

  // Settings. Cache warming loads the primary's hot pages on the standbys with pg_prewarm.
  {
    name: "the default shared_buffers on large hosts",
    change: hosts({ memoryGb: 16, sharedBuffers: "128MB" }),
    expected: { code: "untuned_memory", check: "settings", status: "warning" },
    mentions: /ctl config tune/,
  },
  {
    name: "shared_buffers of most of the memory",
    change: hosts({ memoryGb: 0.75, sharedBuffers: "512MB" }),
    expected: { code: "small_machine", check: "settings", status: "warning", member: "n1" },
    mentions: /ctl config tune/,
  },
  {
    name: "a pg_prewarm that a database's owner could replace",
    change: { measured: { unwarmedDatabases: [{ name: "shop", bytes: 0, hasUntrustedPrewarm: true }] } },
    expected: { code: "untrusted_prewarm", check: "settings", status: "warning" },
  },
  {
    name: "the largest database without cache warming",
    change: { measured: { unwarmedDatabases: [{ name: "a", bytes: 2 * GB }, { name: "shop", bytes: 9 * GB }] } },
    expected: { code: "unwarmed_database", check: "settings", status: "warning" },
    mentions: /ctl database warm shop/,
  },
  {
    name: "failed cache warming",
    change: { member: { warming: { state: "unknown", share: null, error: "short of memory" } } },
    expected: { code: "warming_failed", check: "settings", status: "warning" },
    mentions: /short of/,
  },
  {
    name: "a paused failover",
    change: { cluster: { paused: true } },
    expected: { code: "paused", check: "settings", status: "problem" },
    mentions: /ctl failover resume/,
  },
  {
    name: "asynchronous replication",
    change: { cluster: { sync: { ...SYNC, mode: "off" } } },
    expected: { code: "asynchronous", check: "settings", status: "warning" },
    mentions: /quorum mode/,
  },
  {
    name: "a node in maintenance as a notice",
    change: { member: { maintenance: true } },
    expected: { code: "maintenance", check: "settings", status: "ok" },
    mentions: /maintenance n2 off/,
  },
  {
    name: "a pending restart as a notice",
    change: { member: { config: { ...APPLIED_CONFIG, pending_restart: ["shared_buffers"] } } },
    expected: { code: "restart", check: "settings", status: "ok" },
    mentions: /--pending/,
  },
  {
    name: "a rejected configuration",
    change: { member: { config: { ...APPLIED_CONFIG, error: "too large" } } },
    expected: { code: "config", check: "settings", status: "problem" },
    mentions: /rollback/,
  },

  // The database.
  {
    name: "a transaction ID age above one billion",
    change: { server: { oldestXidAge: 1.1e9 } },
    expected: { code: "wraparound", check: "database", status: "problem" },
    mentions: / vacuumdb -h \/run\/pg /,
  },
  {
    name: "a multixact age above one billion",
    change: { server: { oldestMultixactAge: 1.1e9 } },
    expected: { code: "wraparound", check: "database", status: "problem" },
    mentions: /multixact.* vacuumdb -h /,
  },
  {
    name: "a failing archive_command",
    change: { server: { isArchiveFailing: true } },
    expected: { code: "archive_command", check: "database", status: "problem" },
  },
  {
    name: "a database with a lowered synchronous_commit",
    change: { measured: { weakCommits: [{ role: null, database: "a" }] } },
    expected: { code: "synchronous_commit_lowered", check: "database", status: "warning" },
    mentions: / ctl sql query -m n1 .*role all in database "a" reset/,
  },
];

for (const { name, change, expected, mentions } of FAULTS) {
  Deno.test(`the doctor reports ${name}`, async (t) => {
    const checks = diagnose(change);

    const findings = checks.flatMap((check) =>
      check.findings.map((finding) => ({ ...finding, check: check.name, status: check.status }))
    );
    assertEquals(findings.map(({ code }) => code), [expected.code]);
    const { check, status, member, title, text, command } = present(findings[0], "a finding");
    assertEquals(check, expected.check);
    assertEquals(status, expected.status);
    if (expected.member) assertEquals(member, expected.member);
    const message = `${title} | ${text} | ${command}`;
    if (mentions) assertMatch(message, mentions);
    await assertWording(t, `${check} ${status} ${member} | ${message}`);
  });
}

Deno.test("the doctor names each standby that lacks a copy of a failover slot", async (t) => {
  // Only n1 has this slot.
  const findings = diagnose(logicalSlot({ isFailover: true })).flatMap((check) => check.findings);

  assertEquals(findings.map(({ member }) => member), ["n2", "n3"]);
  assertMatch(findings[0]?.text ?? "", /is not synchronized to n2/);
  await assertWording(t, findings[0]?.text);
});

/** n2 is dead, so it also lags, refuses connections, and leaves the cluster without a spare node. */
const DEAD_N2: FactsChange = {
  ...linkToN2({ error: "refused" }),
  cluster: { service: { code: "not_fault_tolerant", writable: true, spare_nodes: 0, text: "" } },
  member: { ...UNREACHABLE, lag_bytes: GB },
};

Deno.test("the doctor reports a dead node once", () => {
  const findings = diagnose(DEAD_N2).flatMap((check) => check.findings);

  assertEquals(findings.map(({ member }) => member), ["n2"]);
});

Deno.test("the doctor passes only the checks that need no data from a dead node", () => {
  const passed = diagnose(DEAD_N2).filter(({ status }) => status === "ok");

  assertEquals(passed.map(({ name }) => name), ["hba", "changes", "backups"]);
});
