import { assertEquals, assertMatch } from "@std/assert";
import { findNearestSetting, whyNoParameter } from "../../platform/config/shared_settings.ts";
import { admitsSomebody } from "./unsafe_hba.ts";
import { findValueTrap } from "./unsafe_parameters.ts";

Deno.test("a name with a dot that PostgreSQL would take and ignore is refused, with the right one", () => {
  const cases: [string, RegExp][] = [
    ["app.tenant", /^null$/],
    ["app.listen", /^null$/],
    ["auto_explain.log_format", /^null$/],
    ["pgraft.move_sessions", /^null$/],
    ["pgraft.move_session", /did you mean pgraft.move_sessions$/],
    ["pgraft.log_level", /Write log.level instead/],
    ["router.max_lagg", /did you mean router.max_lag$/],
    ["routr.max_lag", /would do nothing; did you mean router.max_lag$/],
    ["backups.target", /did you mean backup.target$/],
    ["backup.key_file", /each node's own/],
    ["backup.s3_credentials", /no setting of pgraft/],
    ["api.listen", /each node's own: set listen in \[api\]/],
    ["cluster.failover_timeout", /Write failover_timeout instead/],
    ["cluster.stall_timeout", /was removed; use failover_timeout/],
    ["postgresql.parameters.work_mem", /Write work_mem instead/],
  ];
  for (const [name, want] of cases) assertMatch(String(whyNoParameter(name)), want, name);
  assertEquals(findNearestSetting("election_timeout", ["lock_timeout"]), "raft.election_timeout");
  assertEquals(findNearestSetting("work_men", ["work_mem"]), "work_mem");
});

Deno.test("a value that would lock clients out, or would not count, is refused", () => {
  const cases: [string, string, RegExp][] = [
    ["statement_timeout", "30", /as in 30s/],
    ["statement_timeout", "30s", /^null$/],
    ["statement_timeout", "0", /^null$/],
    ["idle_session_timeout", "900us", /cut every client off/],
    ["router.idle_timeout", "5ms", /cut every client off/],
    ["lock_timeout", "5", /^null$/],
    ["pre_auth_delay", "60", /holds up every login/],
    ["transaction_read_only", "on", /did you mean default_transaction_read_only/],
    ["router.max_waiting", "0", /turn clients away/],
    ["router.wait_timeout", "0ms", /turn clients away/],
    ["router.wait_timeout", "2s", /^null$/],
    ["ssl_groups", "ffdhe8192", /none could connect/],
    ["ssl_groups", "X25519:ffdhe8192", /^null$/],
    ["default_transaction_isolation", "serializable", /on a standby/],
    ["wal_level", "minimal", /would stay replica/],
    ["wal_level", "logical", /^null$/],
    ["max_wal_senders", "2", /would stay 10/],
    ["max_wal_senders", "20", /^null$/],
  ];
  for (const [name, value, want] of cases) assertMatch(String(findValueTrap(name, value)), want, name);
});

Deno.test("pg_hba rules that admit nobody are recognized", () => {
  const open = "host all all all scram-sha-256";
  const cases: [string[], boolean, boolean][] = [
    [[], true, false],
    [[open], false, true],
    [["host al all all md5"], true, false],
    [["host shop +staff all md5"], true, true],
    [["host all all 10.9.9.9/32 md5"], true, false],
    [["local all all peer"], true, false],
    [["host replication all all scram-sha-256"], true, false],
    [["host all all all reject", open], true, false],
    [["host all intern all reject", open], true, true],
    [["hostnossl all all all reject", open], true, true],
    [["hostnossl all all all reject", open], false, false],
    [["hostssl all all all scram-sha-256"], false, false],
    [["host all all 0.0.0.0/0 reject", "host all all 10.0.0.0/8 md5"], true, false],
    [["host all all 10.0.0.0/8 md5", "host all all all reject"], true, true],
  ];
  for (const [lines, hasTls, want] of cases) {
    const around = { hasTls, catalog: { databases: ["shop"], users: ["app", "intern"] }, routers: ["10.0.0.1"] };
    assertEquals(admitsSomebody(lines.map((rule) => ({ name: "", rule })), around), want, lines.join("; "));
  }
});
