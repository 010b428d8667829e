// Tests the checks that a change of the configuration must pass. The `why` functions return null if they accept it.

import { assert, assertEquals } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { findNearestSetting, whyInvalidParameterName } from "../platform/config/suggestions.ts";
import { admitsAnyClient } from "../postgres/unsafe_hba.ts";
import { whyUnsafeValue } from "./parameters.ts";

const assertWording = wordingOf(import.meta.url);

/** Asserts that each name is rejected, and compares the reasons with the snapshot. */
async function assertNamesRejected(t: Deno.TestContext, names: string[]): Promise<void> {
  const reasons = Object.fromEntries(names.map((name) => [name, whyInvalidParameterName(name)]));
  for (const name of names) assert(reasons[name] !== null, name);
  await assertWording(t, reasons);
}

/** Asserts that each value is rejected for its parameter, and compares the reasons with the snapshot. */
async function assertValuesRejected(t: Deno.TestContext, values: Record<string, string>): Promise<void> {
  const reasons = Object.entries(values).map(([name, value]) =>
    [`${name}=${value}`, whyUnsafeValue(name, value)] as const
  );
  for (const [assignment, reason] of reasons) assert(reason !== null, assignment);
  await assertWording(t, Object.fromEntries(reasons));
}

// PostgreSQL accepts any name with a dot as a custom parameter, so it would ignore a mistake in one of pgraft's.

Deno.test("whyInvalidParameterName() accepts the parameters of applications and extensions", () => {
  assertEquals(whyInvalidParameterName("app.tenant"), null);
  assertEquals(whyInvalidParameterName("app.listen"), null);
  assertEquals(whyInvalidParameterName("auto_explain.log_format"), null);
});

Deno.test("whyInvalidParameterName() accepts a parameter that pgraft reads from PostgreSQL", () => {
  assertEquals(whyInvalidParameterName("pgraft.move_sessions"), null);
});

Deno.test("whyInvalidParameterName() rejects a misspelled pgraft setting", async (t) => {
  await assertNamesRejected(t, ["pgraft.move_session", "router.max_lagg", "routr.max_lag", "backups.repository"]);
});

Deno.test("whyInvalidParameterName() rejects a pgraft setting that is made elsewhere", async (t) => {
  await assertNamesRejected(t, [
    "pgraft.log_level",
    "backup.key_file",
    "backup.s3_credentials",
    "api.listen",
    "cluster.failover_timeout",
    "postgresql.parameters.work_mem",
  ]);
});

Deno.test("findNearestSetting() suggests a pgraft setting if that is the closest", () => {
  const postgresParameters = ["lock_timeout"];

  assertEquals(findNearestSetting("election_timeout", postgresParameters), "raft.election_timeout");
});

Deno.test("findNearestSetting() suggests a PostgreSQL parameter if that is the closest", () => {
  const postgresParameters = ["work_mem"];

  assertEquals(findNearestSetting("work_men", postgresParameters), "work_mem");
});

Deno.test("whyUnsafeValue() does not mistake a parameter for a property of Object", () => {
  assertEquals(whyUnsafeValue("constructor", "1"), null);
});

Deno.test("whyUnsafeValue() rejects a timeout so short that it would end every session's work", async (t) => {
  // Without a unit, statement_timeout is in milliseconds.
  await assertValuesRejected(t, {
    "statement_timeout": "30",
    "idle_session_timeout": "900us",
    "router.idle_timeout": "5ms",
  });
});

Deno.test("whyUnsafeValue() accepts a timeout that is long, off, or only for locks", () => {
  assertEquals(whyUnsafeValue("statement_timeout", "30s"), null);
  assertEquals(whyUnsafeValue("router.wait_timeout", "2s"), null);
  assertEquals(whyUnsafeValue("statement_timeout", "0"), null);
  assertEquals(whyUnsafeValue("lock_timeout", "5"), null);
});

Deno.test("whyUnsafeValue() rejects a value that would lock clients out", async (t) => {
  await assertValuesRejected(t, {
    "pre_auth_delay": "60",
    "transaction_read_only": "on",
    "router.max_waiting": "0",
    "router.wait_timeout": "0ms",
    "ssl_groups": "ffdhe8192",
  });
});

Deno.test("whyUnsafeValue() accepts ssl_groups that include a common one", () => {
  assertEquals(whyUnsafeValue("ssl_groups", "X25519:ffdhe8192"), null);
});

Deno.test("whyUnsafeValue() rejects a value that does not work with standbys", async (t) => {
  await assertValuesRejected(t, {
    default_transaction_isolation: "serializable",
    wal_level: "minimal",
    max_wal_senders: "2",
  });
});

Deno.test("whyUnsafeValue() accepts more than replication needs", () => {
  assertEquals(whyUnsafeValue("wal_level", "logical"), null);
  assertEquals(whyUnsafeValue("max_wal_senders", "20"), null);
});

const ALLOW_ALL = "host all all all scram-sha-256";

/** Whether any client gets through a router at 10.0.0.1 to a cluster with the database shop and two users. */
function admitsClient(rules: string[], { hasTls } = { hasTls: true }): boolean {
  const environment = { hasTls, catalog: { databases: ["shop"], users: ["app", "intern"] }, routers: ["10.0.0.1"] };
  return admitsAnyClient(rules.map((rule) => ({ name: "", rule })), environment);
}

Deno.test("admitsAnyClient() needs a rule for ordinary TCP connections", () => {
  assert(admitsClient([ALLOW_ALL], { hasTls: false }));
  assert(!admitsClient([]));
  assert(!admitsClient(["local all all peer"]));
  assert(!admitsClient(["host replication all all scram-sha-256"]));
});

Deno.test("admitsAnyClient() ignores a rule for a database that does not exist", () => {
  assert(!admitsClient(["host misspelled all all md5"]));
});

Deno.test("admitsAnyClient() assumes that a group has members", () => {
  assert(admitsClient(["host shop +staff all md5"]));
});

Deno.test("admitsAnyClient() ignores a rule that does not match a router's address", () => {
  assert(!admitsClient(["host all all 10.9.9.9/32 md5"]));
});

Deno.test("admitsAnyClient() ignores a hostssl rule without TLS", () => {
  assert(!admitsClient(["hostssl all all all scram-sha-256"], { hasTls: false }));
});

Deno.test("admitsAnyClient() is false if a reject for everybody comes first", () => {
  assert(!admitsClient(["host all all all reject", ALLOW_ALL]));
  assert(!admitsClient(["host all all 0.0.0.0/0 reject", "host all all 10.0.0.0/8 md5"]));
});

Deno.test("admitsAnyClient() is true if a reject comes last or spares a user", () => {
  assert(admitsClient(["host all all 10.0.0.0/8 md5", "host all all all reject"]));
  assert(admitsClient(["host all intern all reject", ALLOW_ALL]));
});

Deno.test("admitsAnyClient() lets clients past a hostnossl reject only with TLS", () => {
  const rules = ["hostnossl all all all reject", ALLOW_ALL];

  assert(admitsClient(rules, { hasTls: true }));
  assert(!admitsClient(rules, { hasTls: false }));
});
