/**
 * What `ctl switchover` and `ctl failover` share: the request for a new primary, and the report of its result.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { NewPrimaryJson } from "../../../server/operations/schemas.ts";
import type { Outcome } from "../../framework/command.ts";
import { optionalArgument, type OptionSpec, optionWithDefault } from "../../framework/options.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { HOUR_MS, secondsType } from "../../framework/value_types.ts";
import { ApiFailure } from "../api_failure.ts";
import { TARGET_TYPE } from "../node_names.ts";
import { formatPhases } from "../phases.ts";
import type { CtlSession } from "../session.ts";

/** A node responds within a minute, but a switchover may first have thousands of idle sessions to inspect. */
const TIMEOUTS = { failover: "75s", switchover: "5min" };
const HISTORY_LINE = "pgraft ctl history";

/** `--timeout` of a command that waits for a new primary. */
export function newPrimaryTimeoutOption(kind: keyof typeof TIMEOUTS): OptionSpec<number> {
  const type = secondsType("TIME", 1, HOUR_MS);
  return optionWithDefault(type, TIMEOUTS[kind], "How long to wait for the new primary", { short: "t" });
}

/**
 * Explains why a refused failover could lose commits. It lists the nodes that are not sealed, and the sync rules whose
 * acknowledged commits may be on none of the reachable nodes.
 */
function lossHints(session: CtlSession, refusal: ApiFailure): string[] {
  const { missing = [], rules = [] } = refusal.problem.body;
  return compact([
    missing.length > 0 && `Not confirmed to have stopped receiving WAL: ${session.nameNodes(missing)}`,
    ...rules.map((rule) => `Commits at risk under synchronous replication setting: ${rule}`),
  ]);
}

/** Describes the change of primary from its history record. */
function changeLines(session: CtlSession, response: NewPrimaryJson): string[] {
  const { record } = response;
  const phases = formatPhases(record);
  const why = record?.selection_reason ?? "";
  return compact([
    `${session.nameOf(response.primary)} is the primary now`,
    phases !== "" && `Timing: ${phases}`,
    why !== "" && `Selected because: ${why}`,
    ...(record?.overridden_sync_rules ?? []).map((rule) =>
      `Commits possibly lost under synchronous replication setting: ${rule}`
    ),
  ]);
}

/** Requests the change, waits for the new primary, and prints how it was chosen. */
export async function changePrimary(
  session: CtlSession,
  route: "POST /v1/switchover" | "POST /v1/failover",
  body: BodyFor<typeof route>,
): Outcome {
  try {
    const response = await session.client.call(route, { body }, HISTORY_LINE);
    return await session.printSuccess(response, changeLines(session, response).map(escapeLine));
  } catch (error) {
    throw error instanceof ApiFailure ? error.withHints(lossHints(session, error)) : error;
  }
}

export const NEW_PRIMARY_ARGUMENT = optionalArgument(TARGET_TYPE, "The new primary; by default the best standby");
