// Tests the checks that a change of the configuration must pass. The `why` functions return null if they accept it.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { findNearestSetting, whyInvalidParameterName } from "../platform/config/suggestions.ts";
import { admitsAnyClient } from "../postgres/unsafe_hba.ts";
import { whyUnsafeValue } from "./parameters.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Asserts that each name is rejected with a reason that includes the given text. */
async function assertNamesRejected(t: Deno.TestContext, expected: Record<string, string>): Promise<void> {
  const reasons: Record<string, string | null> = {};
  for (const [name, part] of Object.entries(expected)) {
    reasons[name] = whyInvalidParameterName(name);
    assertStringIncludes(reasons[name] ?? "", part);
  }
  await assertWording(t, reasons);
}

/** Asserts that each "name=value" is rejected with a reason that includes the given text. */
async function assertValuesRejected(t: Deno.TestContext, expected: Record<string, string>): Promise<void> {
  const reasons: Record<string, string | null> = {};
  for (const [assignment, part] of Object.entries(expected)) {
    const [name = "", value = ""] = assignment.split("=");
    reasons[assignment] = whyUnsafeValue(name, value);
    assertStringIncludes(reasons[assignment] ?? "", part);
  }
  await assertWording(t, reasons);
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
  await assertNamesRejected(t, {
    "pgraft.move_session": "did you mean pgraft.move_sessions",
    "router.max_lagg": "did you mean router.max_lag",
    "routr.max_lag": "did you mean router.max_lag",
    "backups.repository": "did you mean backup.repository",
  });
});

Deno.test("whyInvalidParameterName() rejects a pgraft setting that is made elsewhere", async (t) => {
  await assertNamesRejected(t, {
    "pgraft.log_level": "Use log.level instead",
    "backup.key_file": "is a per-node setting",
    "backup.s3_credentials": "is not a pgraft setting",
    "api.listen": "is a per-node setting",
    "cluster.failover_timeout": "Use failover_timeout instead",
    "postgresql.parameters.work_mem": "Use work_mem instead",
  });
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
    "statement_timeout=30": "less than 100 ms",
    "idle_session_timeout=900us": "less than 100 ms",
    "router.idle_timeout=5ms": "less than 100 ms",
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
    "pre_auth_delay=60": "delays every login",
    "transaction_read_only=on": "did you mean default_transaction_read_only",
    "router.max_waiting=0": "would reject clients",
    "router.wait_timeout=0ms": "would reject clients",
    "ssl_groups=ffdhe8192": "not supported by common clients",
  });
});

Deno.test("whyUnsafeValue() accepts ssl_groups that include a common one", () => {
  assertEquals(whyUnsafeValue("ssl_groups", "X25519:ffdhe8192"), null);
});

Deno.test("whyUnsafeValue() rejects a value that does not work with standbys", async (t) => {
  await assertValuesRejected(t, {
    "default_transaction_isolation=serializable": "makes every statement on a standby fail",
    "wal_level=minimal": "would remain replica",
    "max_wal_senders=2": "would remain 10",
  });
});

Deno.test("whyUnsafeValue() accepts more than replication needs", () => {
  assertEquals(whyUnsafeValue("wal_level", "logical"), null);
  assertEquals(whyUnsafeValue("max_wal_senders", "20"), null);
});

// Clients connect through a router, so PostgreSQL matches the router's address against pg_hba.conf.

const ALLOW_ALL = "host all all all scram-sha-256";
const WITH_TLS = { hasTls: true, catalog: { databases: ["shop"], users: ["app", "intern"] }, routers: ["10.0.0.1"] };
const WITHOUT_TLS = { ...WITH_TLS, hasTls: false };

function hba(...rules: string[]): { name: string; rule: string }[] {
  return rules.map((rule) => ({ name: "", rule }));
}

Deno.test("admitsAnyClient() needs a rule for ordinary TCP connections", () => {
  assert(admitsAnyClient(hba(ALLOW_ALL), WITHOUT_TLS));
  assert(!admitsAnyClient(hba(), WITH_TLS));
  assert(!admitsAnyClient(hba("local all all peer"), WITH_TLS));
  assert(!admitsAnyClient(hba("host replication all all scram-sha-256"), WITH_TLS));
});

Deno.test("admitsAnyClient() ignores a rule for a database that does not exist", () => {
  assert(!admitsAnyClient(hba("host misspelled all all md5"), WITH_TLS));
});

Deno.test("admitsAnyClient() assumes that a group has members", () => {
  assert(admitsAnyClient(hba("host shop +staff all md5"), WITH_TLS));
});

Deno.test("admitsAnyClient() ignores a rule that does not match a router's address", () => {
  assert(!admitsAnyClient(hba("host all all 10.9.9.9/32 md5"), WITH_TLS));
});

Deno.test("admitsAnyClient() ignores a hostssl rule without TLS", () => {
  assert(!admitsAnyClient(hba("hostssl all all all scram-sha-256"), WITHOUT_TLS));
});

Deno.test("admitsAnyClient() is false if a reject for everybody comes first", () => {
  assert(!admitsAnyClient(hba("host all all all reject", ALLOW_ALL), WITH_TLS));
  assert(!admitsAnyClient(hba("host all all 0.0.0.0/0 reject", "host all all 10.0.0.0/8 md5"), WITH_TLS));
});

Deno.test("admitsAnyClient() is true if a reject comes last or spares a user", () => {
  assert(admitsAnyClient(hba("host all all 10.0.0.0/8 md5", "host all all all reject"), WITH_TLS));
  assert(admitsAnyClient(hba("host all intern all reject", ALLOW_ALL), WITH_TLS));
});

Deno.test("admitsAnyClient() lets clients past a hostnossl reject only with TLS", () => {
  const rules = hba("hostnossl all all all reject", ALLOW_ALL);

  assert(admitsAnyClient(rules, WITH_TLS));
  assert(!admitsAnyClient(rules, WITHOUT_TLS));
});
