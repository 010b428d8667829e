import type { Ha } from "../ha/ha.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import { installExtension } from "./extension.ts";
import {
  findSqlOperation,
  operationToJson,
  SQL_QUEUE,
  submissionIndex,
  submissionOf,
  waitForSqlOperation,
} from "./queue.ts";
import { SQL_API } from "./schemas.ts";

/** How long an operation is waited for. */
const RUN_WAIT_MS = 55_000;

/** The routes of replicated SQL and of the extension. */
export function sqlRoutes(ha: Ha): Route[] {
  const { node } = ha;
  return bindRoutes(SQL_API, {
    "POST /v1/sql": async ({ body }, call) => {
      node.requireMember();
      const role = body.role ?? node.config.postgresql.superuser;
      const command = submissionOf({ ...body, role });
      const index = submissionIndex(await node.proposer.proposeOnce(SQL_QUEUE, command, call));
      const operation = body.wait
        ? await waitForSqlOperation(node, index, RUN_WAIT_MS, call.request.signal)
        : findSqlOperation(node, index);
      if (operation) return operationToJson(operation);
      return { raft_index: index, state: "waiting" };
    },
    "GET /v1/sql/:index": async ({ index }) => {
      const operation = await node.read(() => findSqlOperation(node, index));
      if (operation) return operationToJson(operation);
      throw new Problem("not_found", `There is no operation ${index}, or its result is no longer kept`);
    },
    "POST /v1/extension": async ({ body: { database } }) => {
      const instance = ha.local?.instance ?? null;
      if (!instance) throw new Problem("conflict", "This node has no PostgreSQL");
      const { files, action, form, version } = await installExtension(instance, database);
      return { database, action, form, version, files };
    },
  });
}
