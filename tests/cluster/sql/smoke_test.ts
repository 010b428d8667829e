// The quick part of functions_test.ts: calls pgraft's SQL functions and views on each node of a three-node cluster.
// The steps are in everywhere.ts. They check that every harmless function and every view works, that the nodes agree on
// the Raft leader and on what was stored, and that a follower forwards a write to the leader.

import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { inKeptSessions, withSqlCluster } from "../../kits/postgres/sql_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { testEveryNode } from "./everywhere.ts";

// The long timeouts keep a busy machine from changing the leader between two steps.
Deno.test("pgraft's SQL interface works on the primary and on the standbys:", (t) =>
  withSqlCluster({ flags: LONG_TIMEOUT_FLAGS }, inKeptSessions((cluster) => testEveryNode(orderedSteps(t), cluster))));
