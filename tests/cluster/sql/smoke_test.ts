// The quick part of functions_test.ts: calls pgraft's SQL functions and views on each node of a three-node cluster.
// The steps are in everywhere.ts.

import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { inKeptSessions, withSqlCluster } from "../../kits/postgres/sql_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { testEveryNode } from "./everywhere.ts";

Deno.test("pgraft's SQL interface works on the primary and on the standbys:", (t) =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, inKeptSessions((cluster) => testEveryNode(orderedSteps(t), cluster))));
