import { assertEquals, assertMatch } from "@std/assert";
import { sampleOf } from "../../tests/kits/server/api/sample_kit.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
} from "../ha/schemas.ts";
import { diagnoseCluster } from "./doctor.ts";
import type {
  ClusterFacts,
  DatabaseFacts,
  LinkFacts,
  LocalSlot,
  LogicalSlotFacts,
  MemberFacts,
} from "./facts.ts";

const GB = 1024 ** 3;
const DAY_MS = 86_400_000;
const SLOT: LocalSlot = {
  name: "s",
  type: "physical",
  database: null,
  managed: false,
  active: true,
  wal_status: "reserved",
  restart_lsn: "0/1",
  retained_bytes: 0,
  safe_bytes: GB,
};
const DATABASE: DatabaseFacts = {
  connections: 5,
  connectionLimit: 95,
  maxConnections: 100,
  slots: [SLOT],
  logicalSlots: [],
  maxSlots: 10,
  isSlotWalUnlimited: false,
  maxWalBytes: GB,
  oldestXidAge: 9,
  isArchiveFailing: false,
  weakCommits: [],
};
const HEALTHY: MemberFacts = {
  version: "0.10.0",
  system: "",
  nowMs: 0,
  settings: {},
  disks: [],
  maxOpenFiles: 65536,
  certificates: [],
  withoutTls: [],
  links: [],
  database: DATABASE,
  databaseError: null,
};
const SYNC = {
  mode: "quorum",
  standbys: [],
  required: 1,
  degraded: false,
} as const;

/** How a cluster differs from a healthy one. `member`, `facts` and `database` are those of n1, the primary. */
interface Change {
  readonly cluster?: Partial<ClusterJson>;
  readonly ids?: readonly number[];
  readonly postgres?: string;
  readonly hba?: readonly string[];
  readonly member?: Partial<MemberJson>;
  readonly facts?: Partial<MemberFacts>;
  readonly database?: Partial<DatabaseFacts>;
}

function factsWith(change: Change): ClusterFacts {
  const {
    ids = [1, 2, 3],
    postgres = "17.10",
    hba = ["host all all all scram-sha-256"],
  } = change;
  const own = {
    database: { ...DATABASE, ...change.database },
    ...change.facts,
  };
  return {
    cluster: sampleOf(CLUSTER_RESPONSE, {
      has_quorum: true,
      primary: { id: 1 },
      members: ids.map((id) => ({
        id,
        name: `n${id}`,
        postgresql_version: postgres,
        ...id === 1 && change.member,
      })),
      ...change.cluster,
    }),
    hba: hba.map((rule, at) => ({ name: `r${at}`, rule })),
    members: ids.map((id) => ({
      id,
      name: `n${id}`,
      ...HEALTHY,
      ...id === 1 && own,
    })),
    missing: [],
  };
}

function disk(free: number, size: number): Change {
  const usage = { freeBytes: free * GB, sizeBytes: size * GB };
  return {
    facts: { disks: ["/d", "/d/pg_wal"].map((path) => ({ path, usage })) },
  };
}

function link(change: Partial<LinkFacts>): Change {
  return {
    facts: {
      links: [{ to: 2, port: "Raft", address: "b:7", error: null, ...change }],
    },
  };
}

function expiry(days: number): Change {
  return {
    facts: { certificates: [{ path: "/a b", expiresAtMs: days * DAY_MS }] },
  };
}

function logical(change: Partial<LogicalSlotFacts>): Change {
  const usual = { isFailover: true, isCopy: false, isUsable: true };
  const logicalSlots = [{ name: "s", database: "a", ...usual, ...change }];
  return { database: { logicalSlots } };
}

function slot(change: Partial<LocalSlot>): Change {
  return { database: { slots: [{ ...SLOT, ...change }] } };
}

function config(pending: string[], fault: string | null): Change {
  return {
    member: {
      config: {
        version: 1,
        pending_primary: [],
        pending_restart: pending,
        fault,
      },
    },
  };
}

const CASES: readonly (readonly [Change, RegExp | null])[] = [
  [{}, null],
  [{ cluster: { has_quorum: false } }, /^members problem .*no majority/],
  [
    { cluster: { sync: { ...SYNC, degraded: true } } },
    /^members problem .*no standby/,
  ],
  [{ ids: [1, 2] }, /^members warning .*join-token/],
  [
    { facts: { database: null, databaseError: "hung" } },
    /^members problem n1 hung/,
  ],
  [
    link({ error: "timeout" }),
    /^reachability problem n1 .*Raft on n2.*nc -zv b 7/,
  ],
  [
    link({ port: "PostgreSQL", error: "refused" }),
    /^reachability problem .*\[postgresql\]/,
  ],
  [{ facts: { version: "0.9.0" } }, /^versions warning n1 .*0.10.0/],
  [
    { member: { postgresql_version: "17.4" } },
    /^versions problem n1 .*17.5.*restart 1/,
  ],
  [{ member: { postgresql_version: "17.9" } }, /^versions warning n1 .*17.10/],
  [{ postgres: "14.20" }, /^versions warning .*no more security fixes/],
  [disk(15, 100), null],
  [disk(14, 100), /^disks warning/],
  [disk(4, 100), /^disks problem/],
  [disk(0.5, 1), /^disks warning .*max_wal_size/],
  [
    { facts: { disks: [{ path: "/d", usage: null }] } },
    /^disks warning .*df -h/,
  ],
  [link({ clock: { aheadMs: 1400, roundTripMs: 900 } }), null],
  [
    link({ clock: { aheadMs: 1400, roundTripMs: 2 } }),
    /^clocks warning n1 .*1.4 s behind/,
  ],
  [
    link({ clock: { aheadMs: -5000, roundTripMs: 2 } }),
    /^clocks warning .*ahead of.*set-ntp/,
  ],
  [{ facts: { maxOpenFiles: 1024 } }, /^limits warning .*LimitNOFILE/],
  [{ database: { connections: 76 } }, /^limits warning .*max_connections=200/],
  [{ database: { connections: 95 } }, /^limits problem/],
  [{ database: { maxSlots: 1 } }, /^limits warning .*max_replication_slots=2/],
  [{ hba: [] }, /^hba warning .*hba add/],
  [{ hba: ["host all all 10.0.0.0/8 trust"] }, /^hba problem .*hba.r0=/],
  [{ hba: ["host all all 127.0.0.1/0 trust"] }, /^hba problem/],
  [{ hba: ["host all all ::1/128 trust"] }, /^hba warning/],
  [{ hba: ["host all all all password"] }, /^hba warning .*clear text/],
  [{ hba: ["hostssl all all all password", "host all all all reject"] }, null],
  [
    { hba: ["host all all all md5", "host a b all reject"] },
    /^hba warning .*remove r1/,
  ],
  [{ hba: ["host all all all md5", "host replication b all md5"] }, null],
  [expiry(15), null],
  [expiry(13), /^certificates warning .*'\/a b'$/],
  [expiry(-1), /^certificates problem/],
  [{ facts: { withoutTls: ["api"] } }, /^certificates warning .*\[api\]/],
  [slot({ managed: true, active: false }), null],
  [slot({ active: false }), /^slots warning .*pg_drop_replication_slot\('s'\)/],
  [logical({ isFailover: false }), /^slots warning n1 .*"s" \(FAILOVER true\)/],
  [logical({ isUsable: false }), null],
  [{
    database: {
      ...slot({ active: false }).database,
      ...logical({ isCopy: true, isUsable: false }).database,
    },
  }, null],
  [slot({ wal_status: "lost" }), /^slots problem/],
  [slot({ retained_bytes: 2 * GB }), /^slots warning .*more than half/],
  [
    { database: { isSlotWalUnlimited: true } },
    /^slots warning .*without a limit/,
  ],
  [{ cluster: { paused: true } }, /^settings warning .*ctl resume/],
  [
    { cluster: { sync: { ...SYNC, mode: "off" } } },
    /^settings warning .*mode quorum/,
  ],
  [{ member: { maintenance: true } }, /^settings warning .*maintenance 1 off/],
  [config(["shared_buffers"], null), /^settings warning .*--pending/],
  [config([], "too large"), /^settings problem .*rollback/],
  [
    { facts: { settings: { "api.trust_loopback": "true" } } },
    /^settings warning/,
  ],
  [{ database: { oldestXidAge: 1.1e9 } }, /^database problem .*vacuumdb/],
  [{ database: { isArchiveFailing: true } }, /^database problem .*Archiving/],
  [
    { database: { weakCommits: [{ role: null, database: "a" }] } },
    /role all in database "a" reset/,
  ],
];

Deno.test("diagnoseCluster() gives one finding for each fault, and none without", () => {
  for (const [change, expected] of CASES) {
    const found = diagnoseCluster(factsWith(change)).checks.flatMap((
      { name, status, findings },
    ) =>
      findings.map(({ member, text, command }) =>
        `${name} ${status} ${member} ${text} ${command}`
      )
    );
    assertEquals(
      found.length,
      expected ? 1 : 0,
      JSON.stringify([change, found]),
    );
    if (expected) assertMatch(found.join(), expected);
  }
});

Deno.test("diagnoseCluster() names each standby that lacks a failover slot", () => {
  const { checks } = diagnoseCluster(factsWith(logical({})));
  const findings = checks.flatMap((one) => one.findings);
  assertEquals(findings.map(({ member }) => member), ["n2", "n3"]);
  assertMatch(findings[0]?.text ?? "", /slot s has no usable copy/);
});

Deno.test("diagnoseCluster() names a dead member once, and calls nothing ok that it could not check", () => {
  const facts = factsWith(link({ to: 3, error: "refused" }));
  const { checks } = diagnoseCluster({
    ...facts,
    members: facts.members.slice(0, 2),
    missing: [{ member: "n3", why: "dead" }],
  });
  assertEquals(
    checks.flatMap(({ findings }) => findings).map(({ member }) => member),
    ["n3"],
  );
  assertEquals(
    checks.filter(({ status }) => status === "ok").map(({ name }) => name),
    ["hba"],
  );
});
