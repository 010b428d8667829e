import { assertEquals } from "@std/assert";
import { wordingOf } from "../../tests/wording/mod.ts";
import { findNearestSetting, whyInvalidParameterName } from "../platform/config/suggestions.ts";
import { admitsAnyClient } from "../postgres/unsafe_hba.ts";
import { whyUnsafeValue } from "./parameters.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("whyUnsafeValue() does not mistake a parameter for a property of Object", () => {
  assertEquals(whyUnsafeValue("constructor", "1"), null);
});

Deno.test("whyInvalidParameterName() rejects a misspelled or misplaced pgraft setting, and suggests the right one", async (t) => {
  // PostgreSQL accepts any name with a dot as a custom parameter, so it would ignore these mistakes.
  const cases: [name: string, isRefused: boolean][] = [
    ["app.tenant", false],
    ["app.listen", false],
    ["auto_explain.log_format", false],
    ["pgraft.move_sessions", false],
    ["pgraft.move_session", true],
    ["pgraft.log_level", true],
    ["router.max_lagg", true],
    ["routr.max_lag", true],
    ["backups.repository", true],
    ["backup.key_file", true],
    ["backup.s3_credentials", true],
    ["api.listen", true],
    ["cluster.failover_timeout", true],
    ["postgresql.parameters.work_mem", true],
  ];

  const messages: Record<string, string> = {};
  for (const [name, isRefused] of cases) {
    const why = whyInvalidParameterName(name);
    assertEquals(why !== null, isRefused, name);
    if (why !== null) messages[name] = why;
  }
  await assertWording(t, messages);
});

Deno.test("findNearestSetting() suggests the closest pgraft setting or PostgreSQL parameter", () => {
  assertEquals(findNearestSetting("election_timeout", ["lock_timeout"]), "raft.election_timeout");
  assertEquals(findNearestSetting("work_men", ["work_mem"]), "work_mem");
});

Deno.test("whyUnsafeValue() rejects a value that would lock clients out or have no effect", async (t) => {
  const cases: [name: string, value: string, isRefused: boolean][] = [
    ["statement_timeout", "30", true],
    ["statement_timeout", "30s", false],
    ["statement_timeout", "0", false],
    ["idle_session_timeout", "900us", true],
    ["router.idle_timeout", "5ms", true],
    ["lock_timeout", "5", false],
    ["pre_auth_delay", "60", true],
    ["transaction_read_only", "on", true],
    ["router.max_waiting", "0", true],
    ["router.wait_timeout", "0ms", true],
    ["router.wait_timeout", "2s", false],
    ["ssl_groups", "ffdhe8192", true],
    ["ssl_groups", "X25519:ffdhe8192", false],
    ["default_transaction_isolation", "serializable", true],
    ["wal_level", "minimal", true],
    ["wal_level", "logical", false],
    ["max_wal_senders", "2", true],
    ["max_wal_senders", "20", false],
  ];

  const messages: Record<string, string> = {};
  for (const [name, value, isRefused] of cases) {
    const why = whyUnsafeValue(name, value);
    assertEquals(why !== null, isRefused, name);
    if (why !== null) messages[`${name}=${value}`] = why;
  }
  await assertWording(t, messages);
});

Deno.test("admitsAnyClient() detects pg_hba.conf rules that no client can pass through a router", () => {
  const allowAll = "host all all all scram-sha-256";
  const cases: [rules: string[], hasTls: boolean, admitsClient: boolean][] = [
    [[], true, false],
    [[allowAll], false, true],
    [["host al all all md5"], true, false],
    [["host shop +staff all md5"], true, true],
    [["host all all 10.9.9.9/32 md5"], true, false],
    [["local all all peer"], true, false],
    [["host replication all all scram-sha-256"], true, false],
    [["host all all all reject", allowAll], true, false],
    [["host all intern all reject", allowAll], true, true],
    [["hostnossl all all all reject", allowAll], true, true],
    [["hostnossl all all all reject", allowAll], false, false],
    [["hostssl all all all scram-sha-256"], false, false],
    [["host all all 0.0.0.0/0 reject", "host all all 10.0.0.0/8 md5"], true, false],
    [["host all all 10.0.0.0/8 md5", "host all all all reject"], true, true],
  ];

  for (const [lines, hasTls, admitsClient] of cases) {
    const environment = { hasTls, catalog: { databases: ["shop"], users: ["app", "intern"] }, routers: ["10.0.0.1"] };
    assertEquals(
      admitsAnyClient(lines.map((rule) => ({ name: "", rule })), environment),
      admitsClient,
      lines.join("; "),
    );
  }
});
