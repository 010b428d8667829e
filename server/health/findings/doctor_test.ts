// Tests the doctor's checks. Each case applies one change to the facts of a healthy cluster of n1, n2 and n3.

import { assertEquals, assertMatch } from "@std/assert";
import { FACTS_MS, type FactsChange, factsWith, SAMPLE_SLOT } from "../../../tests/kits/server/facts_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { FindingCode } from "../../status/finding_schemas.ts";
import { AGENT_UNREACHABLE_TEXT } from "../../status/schemas.ts";
import type { LinkFacts } from "../measure/facts.ts";
import type { SlotFacts } from "../measure/server_facts.ts";
import type { Facts } from "../rules/facts.ts";
import type { DoctorJson } from "../schemas.ts";
import { Findings } from "./findings.ts";

const assertWording = wordingOf(import.meta.url);

const GB = 1024 ** 3;
const DAY_MS = 86_400_000;
const SYNC = { mode: "quorum", standbys: [], required: 1, degraded: false } as const;

function doctorFactsWith(change: FactsChange = {}): Facts {
  return factsWith({ ...change, isDoctor: true });
}

function diagnose(facts: Facts): DoctorJson {
  return new Findings().byCheck(facts);
}

/** A disk's free space and size, in gigabytes. */
function disk(free: number, size: number): FactsChange {
  const usage = { freeBytes: free * GB, sizeBytes: size * GB };
  return { measured: { disks: ["/d", "/d/pg_wal"].map((path) => ({ directory: "", path, usage })) } };
}

/** A disk with plenty of space, and with so many of its million inodes free. */
function inodes(freeInodes: number): FactsChange {
  const usage = { freeBytes: 90 * GB, sizeBytes: 100 * GB, freeInodes, totalInodes: 1_000_000 };
  // A file was deleted between the measurements of the disk's two directories.
  const disks = [
    { directory: "", path: "/d", usage },
    { directory: "", path: "/d/pg_wal", usage: { ...usage, freeInodes: freeInodes + 1 } },
  ];
  return { measured: { disks } };
}

function memory(gigabytes: number, sharedBuffers: string): FactsChange {
  const machine = {
    memoryBytes: gigabytes * GB,
    cores: 2,
    diskBytes: GB,
    shmBytes: GB,
    isRotating: false,
    hasStatements: true,
  };
  return { measured: { machine }, server: { sharedBuffers }, each: { 2: { machine }, 3: { machine } } };
}

function link(change: Partial<LinkFacts>): FactsChange {
  return { measured: { links: [{ to: 2, port: "Raft", address: "b:7", error: null, ...change }] } };
}

/** A certificate that expires in this many days. */
function expiry(days: number): FactsChange {
  return { measured: { certificates: [{ server: "api", path: "/a b", expiresAtMs: FACTS_MS + days * DAY_MS }] } };
}

function logical(change: Partial<SlotFacts>): FactsChange {
  return slot({ type: "logical", database: "a", isFailover: true, ...change });
}

function slot(change: Partial<SlotFacts>): FactsChange {
  return { server: { slots: [{ ...SAMPLE_SLOT, ...change }] } };
}

function config(pending: string[], fault: string | null): FactsChange {
  return { member: { config: { version: 1, pending_on_primary: [], pending_restart: pending, error: fault } } };
}

/** The pattern matches the check, its status and the member, then the values and commands in the finding. */
const CASES: readonly (readonly [change: FactsChange, code: FindingCode | null, pattern?: RegExp])[] = [
  [{}, null],
  [{ cluster: { backup: null } }, "no_backups", /^backups warning .*backup setup/],
  [memory(16, "128MB"), "untuned_memory", /^settings warning .*ctl config tune/],
  [memory(0.5, "128MB"), null],
  [{ measured: { unwarmedDatabases: [{ name: "shop", bytes: GB / 2 }] } }, null],
  [{ measured: { unwarmedDatabases: [{ name: "shop", bytes: 0, hasUntrustedPrewarm: true }] } }, "untrusted_prewarm"],
  [
    { measured: { unwarmedDatabases: [{ name: "a", bytes: 2 * GB }, { name: "shop", bytes: 9 * GB }] } },
    "unwarmed_database",
    /^settings warning .*ctl database warm shop/,
  ],
  [{ member: { warming: { state: "unknown", share: null, error: "short of memory" } } }, "warming_failed", /short of/],
  [memory(0.75, "192MB"), null],
  [memory(0.75, "512MB"), "small_machine", /^settings warning n1 .*ctl config tune/],
  [{ cluster: { has_quorum: false, service: null } }, "no_quorum", /^nodes problem /],
  [{ cluster: { sync: { ...SYNC, degraded: true } } }, "degraded", /^nodes problem /],
  [{ ids: [1, 2] }, "few_voters", /^nodes warning .*token join/],
  [{ measured: { server: null, failure: "hung" } }, "state_unknown", /^nodes problem n1 .*hung/],
  [link({ error: "timeout" }), "unreachable", /^reachability problem n1 .*nc -zv b 7/],
  [link({ port: "PostgreSQL", error: "refused" }), "unreachable", /^reachability problem .*\[postgresql\]/],
  [{ measured: { version: "0.9.0" } }, "old_pgraft", /^versions warning n1 .*0.10.0/],
  [{ member: { postgresql_version: "17.4" } }, "unsafe_postgresql", /^versions problem n2 .*17.5.*restart n2/],
  [{ member: { postgresql_version: "17.9" } }, "old_postgresql", /^versions warning n2 .*17.10/],
  [{ postgres: "14.20" }, "end_of_life", /^versions warning /],
  [disk(15, 100), null],
  [disk(14, 100), "disk", /^disks warning/],
  [disk(4, 100), "disk", /^disks problem/],
  [disk(0.5, 1), "disk", /^disks warning .*max_wal_size/],
  [inodes(150_000), null],
  [inodes(149_000), "disk", /^disks warning .*is low on inodes.*du --inodes/],
  [inodes(49_000), "disk", /^disks problem .*is low on inodes/],
  [inodes(0), "disk", /^disks problem .*is full.* 0 of 1000000 inodes free.*du --inodes/],
  [{ measured: { disks: [{ directory: "", path: "/d", usage: null }] } }, "disk_unknown", /^disks problem .*df -h/],
  [link({ clock: { aheadMs: 1400, roundTripMs: 900 } }), null],
  [link({ clock: { aheadMs: 1400, roundTripMs: 2 } }), "clock", /^clocks warning n1 /],
  [link({ clock: { aheadMs: -5000, roundTripMs: 2 } }), "clock", /^clocks warning .*set-ntp/],
  [{ measured: { maxOpenFiles: 1024 } }, "open_files", /^limits warning .*LimitNOFILE/],
  [{ server: { connections: 76 } }, "connections", /^limits warning .*max_connections=200/],
  [{ server: { connections: 95 } }, "connections", /^limits problem/],
  [{ server: { maxSlots: 1 } }, "slot_count", /^limits warning .*max_replication_slots=2/],
  [{ hba: [] }, "hba_no_clients", /^hba warning .*config hba add/],
  [{ hba: ["host all all 10.0.0.0/8 trust"] }, "hba_trust", /^hba problem .*hba.r0=/],
  [{ hba: ["host all all 127.0.0.1/0 trust"] }, "hba_trust", /^hba problem/],
  [{ hba: ["host all all ::1/128 trust"] }, "hba_trust", /^hba warning/],
  [{ hba: ["host all all all password"] }, "hba_password", /^hba warning /],
  [{ hba: ["hostssl all all all password", "host all all all reject"] }, null],
  [{ hba: ["host all all all md5", "host a b all reject"] }, "hba_unused", /^hba warning .*remove r1/],
  [{ hba: ["host all all all md5", "host replication b all md5"] }, null],
  [{ hba: ["hostssl all all all md5", "hostssl a b 10.1.0.0/16 md5"] }, "hba_unused", /^hba warning .*remove r1/],
  [{ hba: ["host a all 10.0.0.0/8 md5", "hostssl a b 10.1.0.0/16 reject"] }, "hba_unused", /^hba warning .*remove r1/],
  [{ hba: ["host a all 10.0.0.0/16 md5", "host a b 10.0.0.0/8 md5", "host c b 10.0.0.0/16 md5"] }, null],
  [expiry(15), null],
  [expiry(13), "certificate", /^certificates warning .*'\/a b'$/],
  [expiry(-1), "certificate_expiry", /^certificates problem/],
  [{ measured: { withoutTls: ["api"] } }, "no_tls", /^certificates warning .*\[api\]/],
  [slot({ managed: true, active: false }), null],
  [slot({ active: false }), "slot", /^slots warning .* ctl sql query -m n1 .*pg_drop_replication_slot\('s'\)/],
  [logical({ isFailover: false }), "slot_failover", /^slots warning n1 .* psql -h \/run\/pg .*"s" \(FAILOVER true\)/],
  [logical({ isFailover: null }), "slot_failover", /^slots warning n1 .*ctl upgrade/],
  [logical({ isUsable: false }), null],
  [logical({ active: false, isCopy: true, isUsable: false }), null],
  [slot({ wal_status: "lost" }), "slot_lost", /^slots problem/],
  [slot({ retained_bytes: 2 * GB }), "slot", /^slots warning /],
  [{ server: { isSlotWalUnlimited: true } }, "slot_unlimited", /^slots warning /],
  [{ cluster: { paused: true } }, "paused", /^settings problem .*ctl failover resume/],
  [{ cluster: { sync: { ...SYNC, mode: "off" } } }, "asynchronous", /^settings warning .*quorum mode/],
  [{ member: { maintenance: true } }, "maintenance", /^settings ok .*maintenance n2 off/],
  [config(["shared_buffers"], null), "restart", /^settings ok .*--pending/],
  [config([], "too large"), "config", /^settings problem .*rollback/],
  [{ server: { oldestXidAge: 1.1e9 } }, "wraparound", /^database problem .* vacuumdb -h \/run\/pg /],
  [{ server: { oldestMultixactAge: 1e9 } }, null],
  [{ server: { oldestMultixactAge: 1.1e9 } }, "wraparound", /^database problem .*multixact.* vacuumdb -h /],
  [{ server: { isArchiveFailing: true } }, "archive_command", /^database problem /],
  [
    { measured: { weakCommits: [{ role: null, database: "a" }] } },
    "synchronous_commit_lowered",
    / ctl sql query -m n1 .*role all in database "a" reset/,
  ],
];

Deno.test("the doctor gives one finding for each fault, and none without", async (t) => {
  const lines: string[] = [];
  for (const [change, code, pattern] of CASES) {
    const findings = diagnose(doctorFactsWith(change)).checks.flatMap(({ name, status, findings }) =>
      findings.map((finding) => ({ ...finding, name, status }))
    );

    assertEquals(findings.map((finding) => finding.code), code ? [code] : [], JSON.stringify(change));

    for (const { name, status, member, title, text, command } of findings) {
      const line = `${name} ${status} ${member} | ${title} | ${text} | ${command}`;
      if (pattern) assertMatch(line, pattern);
      lines.push(line);
    }
  }

  await assertWording(t, lines.join("\n"));
});

Deno.test("the doctor names each standby that lacks a failover slot", async (t) => {
  const { checks } = diagnose(doctorFactsWith(logical({})));
  const findings = checks.flatMap((check) => check.findings);

  assertEquals(findings.map(({ member }) => member), ["n2", "n3"]);
  await assertWording(t, findings[0]?.text);
});

Deno.test("the doctor names a dead member once, and calls nothing ok that it could not check", () => {
  const facts = doctorFactsWith({
    ...link({ error: "refused" }),
    cluster: { service: { code: "not_fault_tolerant", writable: true, spare_nodes: 0, text: "" } },
    member: { state: "stopped", status_message: AGENT_UNREACHABLE_TEXT, status_code: "unreachable", lag_bytes: GB },
  });
  const { checks } = diagnose(facts);

  assertEquals(checks.flatMap(({ findings }) => findings).map(({ member }) => member), ["n2"]);
  assertEquals(checks.filter(({ status }) => status === "ok").map(({ name }) => name), ["hba", "changes", "backups"]);
});
