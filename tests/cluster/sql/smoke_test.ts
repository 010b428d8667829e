import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { inKeptSessions, withSqlCluster } from "../../kits/postgres/sql_kit.ts";
import { answersEverywhere } from "./everywhere.ts";

Deno.test("every SQL function and view works on the primary and on the standbys", () =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, inKeptSessions(answersEverywhere)));
