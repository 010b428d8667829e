import { assertEquals, assertMatch } from "@std/assert";
import { FACTS_MS, type FactsChange, factsWith, SAMPLE_SLOT } from "../../../tests/kits/server/facts_kit.ts";
import { AGENT_IS_SILENT } from "../../ha/schemas.ts";
import type { LinkFacts } from "../measure/facts.ts";
import type { SlotFacts } from "../measure/server_facts.ts";
import { Findings } from "./findings.ts";
import type { Facts } from "../rules/facts.ts";
import type { DoctorJson } from "../schemas.ts";

const GB = 1024 ** 3;
const DAY_MS = 86_400_000;
const SYNC = { mode: "quorum", standbys: [], required: 1, degraded: false } as const;

function diagnose(facts: Facts): DoctorJson {
  return new Findings().byCheck({ ...facts, isDoctor: true });
}

function disk(free: number, size: number): FactsChange {
  const usage = { freeBytes: free * GB, sizeBytes: size * GB };
  return { measured: { disks: ["/d", "/d/pg_wal"].map((path) => ({ directory: "", path, usage })) } };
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
  return { member: { config: { version: 1, pending_primary: [], pending_restart: pending, fault } } };
}

const CASES: readonly (readonly [FactsChange, RegExp | null])[] = [
  [{}, null],
  [{ cluster: { backup: null } }, /^backups warning .*no backups.*backup setup/],
  [memory(16, "128MB"), /^settings warning .*stock 128 MB.*16.0 GB.*ctl tune/],
  [memory(0.5, "128MB"), null],
  [memory(0.75, "192MB"), null],
  [memory(0.75, "512MB"), /^settings warning n1 .*too little memory.*ctl tune/],
  [{ cluster: { has_quorum: false, service: null } }, /^members problem .*no majority/],
  [{ cluster: { sync: { ...SYNC, degraded: true } } }, /^members problem .*no standby/],
  [{ ids: [1, 2] }, /^members warning .*join-token/],
  [{ measured: { server: null, failure: "hung" } }, /^members problem n1 .*hung/],
  [link({ error: "timeout" }), /^reachability problem n1 .*Raft on n2.*nc -zv b 7/],
  [link({ port: "PostgreSQL", error: "refused" }), /^reachability problem .*\[postgresql\]/],
  [{ measured: { version: "0.9.0" } }, /^versions warning n1 .*0.10.0/],
  [{ member: { postgresql_version: "17.4" } }, /^versions problem n2 .*17.5.*restart n2/],
  [{ member: { postgresql_version: "17.9" } }, /^versions warning n2 .*17.10/],
  [{ postgres: "14.20" }, /^versions warning .*no more security fixes/],
  [disk(15, 100), null],
  [disk(14, 100), /^disks warning/],
  [disk(4, 100), /^disks problem/],
  [disk(0.5, 1), /^disks warning .*max_wal_size/],
  [
    { measured: { disks: [{ directory: "", path: "/d", usage: null }] } },
    /^disks problem .*state of n1 is unknown.*df -h/,
  ],
  [link({ clock: { aheadMs: 1400, roundTripMs: 900 } }), null],
  [link({ clock: { aheadMs: 1400, roundTripMs: 2 } }), /^clocks warning n1 .*1.4 s behind/],
  [link({ clock: { aheadMs: -5000, roundTripMs: 2 } }), /^clocks warning .*ahead of.*set-ntp/],
  [{ measured: { maxOpenFiles: 1024 } }, /^limits warning .*LimitNOFILE/],
  [{ server: { connections: 76 } }, /^limits warning .*max_connections=200/],
  [{ server: { connections: 95 } }, /^limits problem/],
  [{ server: { maxSlots: 1 } }, /^limits warning .*max_replication_slots=2/],
  [{ hba: [] }, /^hba warning .*hba add/],
  [{ hba: ["host all all 10.0.0.0/8 trust"] }, /^hba problem .*hba.r0=/],
  [{ hba: ["host all all 127.0.0.1/0 trust"] }, /^hba problem/],
  [{ hba: ["host all all ::1/128 trust"] }, /^hba warning/],
  [{ hba: ["host all all all password"] }, /^hba warning .*clear text/],
  [{ hba: ["hostssl all all all password", "host all all all reject"] }, null],
  [{ hba: ["host all all all md5", "host a b all reject"] }, /^hba warning .*remove r1/],
  [{ hba: ["host all all all md5", "host replication b all md5"] }, null],
  [{ hba: ["hostssl all all all md5", "hostssl a b 10.1.0.0/16 md5"] }, /^hba warning .*remove r1/],
  [{ hba: ["host a all 10.0.0.0/8 md5", "hostssl a b 10.1.0.0/16 reject"] }, /^hba warning .*remove r1/],
  [{ hba: ["host a all 10.0.0.0/16 md5", "host a b 10.0.0.0/8 md5", "host c b 10.0.0.0/16 md5"] }, null],
  [expiry(15), null],
  [expiry(13), /^certificates warning .*'\/a b'$/],
  [expiry(-1), /^certificates problem/],
  [{ measured: { withoutTls: ["api"] } }, /^certificates warning .*\[api\]/],
  [slot({ managed: true, active: false }), null],
  [slot({ active: false }), /^slots warning .*on n1, as root.* ctl query -m n1 .*pg_drop_replication_slot\('s'\)/],
  [logical({ isFailover: false }), /^slots warning n1 .*on n1, as root.* psql -h \/run\/pg .*"s" \(FAILOVER true\)/],
  [logical({ isFailover: null }), /^slots warning n1 .*Before PostgreSQL 17.*ctl upgrade/],
  [logical({ isUsable: false }), null],
  [logical({ active: false, isCopy: true, isUsable: false }), null],
  [slot({ wal_status: "lost" }), /^slots problem/],
  [slot({ retained_bytes: 2 * GB }), /^slots warning .*more than half/],
  [{ server: { isSlotWalUnlimited: true } }, /^slots warning .*without a limit/],
  [{ cluster: { paused: true } }, /^settings problem .*ctl resume/],
  [{ cluster: { sync: { ...SYNC, mode: "off" } } }, /^settings warning .*mode quorum/],
  [{ member: { maintenance: true } }, /^settings ok .*maintenance n2 off/],
  [config(["shared_buffers"], null), /^settings ok .*--pending/],
  [config([], "too large"), /^settings problem .*rollback/],
  [{ server: { oldestXidAge: 1.1e9 } }, /^database problem .*on n1, as root.* vacuumdb -h \/run\/pg /],
  [{ server: { isArchiveFailing: true } }, /^database problem .*Archiving/],
  [
    { measured: { weakCommits: [{ role: null, database: "a" }] } },
    /on n1, as root.* ctl query -m n1 .*role all in database "a" reset/,
  ],
];

Deno.test("the doctor gives one finding for each fault, and none without", () => {
  for (const [change, expected] of CASES) {
    const found = diagnose(factsWith(change)).checks.flatMap(({ name, status, findings }) =>
      findings.map(({ member, title, text, command }) => `${name} ${status} ${member} ${title} ${text} ${command}`)
    );
    assertEquals(found.length, expected ? 1 : 0, JSON.stringify([change, found]));
    if (expected) assertMatch(found.join(), expected);
  }
});

Deno.test("the doctor names each standby that lacks a failover slot", () => {
  const { checks } = diagnose(factsWith(logical({})));
  const findings = checks.flatMap((one) => one.findings);
  assertEquals(findings.map(({ member }) => member), ["n2", "n3"]);
  assertMatch(findings[0]?.text ?? "", /slot s has no usable copy/);
});

Deno.test("the doctor names a dead member once, and calls nothing ok that it could not check", () => {
  const facts = factsWith({
    ...link({ error: "refused" }),
    cluster: { service: { code: "unprotected", writable: true, spare_nodes: 0, text: "" } },
    member: { state: "stopped", trouble: AGENT_IS_SILENT, trouble_code: "silent", lag_bytes: GB },
  });
  const { checks } = diagnose(facts);
  assertEquals(checks.flatMap(({ findings }) => findings).map(({ member }) => member), ["n2"]);
  assertEquals(checks.filter(({ status }) => status === "ok").map(({ name }) => name), ["hba", "changes", "backups"]);
});
