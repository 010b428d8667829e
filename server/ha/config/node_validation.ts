/**
 * Has the database nodes validate a configuration change with their own PostgreSQL, and combines their verdicts.
 *
 * @module
 */
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import { librariesOf } from "../../../pg/instance/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import type { MemberResponses } from "../../platform/member_call.ts";
import { MEMBER_TABLE } from "../../platform/state/member_table.ts";
import type { Ha } from "../ha.ts";
import { whyUnsafeHbaChange, withNearestMethod } from "../postgres/unsafe_hba.ts";
import { type ConfigValues, diffParameters } from "./versions.ts";

/**
 * Validates changed parameters on every reachable database node, and changed pg_hba rules on one. To leave the rules
 * unchecked, `next.hba` must be the same array as `current.hba`.
 *
 * @throws {Problem} If a node rejects the change, or too few nodes respond.
 */
export async function validateOnNodes(ha: Ha, current: ConfigVersion, next: ConfigValues): Promise<void> {
  const hasNewParameters = diffParameters(current.parameters, next.parameters).length > 0;
  const [responses, rulesError] = await Promise.all([
    hasNewParameters ? ha.settings.checkParameters(next.parameters) : { answers: [], missing: [] },
    checkRules(ha, current, next),
  ]);

  // Report each distinct error once, and name the nodes only if they disagree.
  const { answers } = responses;
  const errors: string[] = [];
  for (const [error, nodes] of Map.groupBy(answers, ({ answer }) => answer)) {
    if (error === null) continue;

    const names = nodes.map(({ node }) => node).join(" and ");
    errors.push(nodes.length === answers.length ? error : `on ${names}, ${error}`);
  }
  if (rulesError !== null) errors.push(rulesError);
  if (errors.length > 0) {
    throw new Problem("bad_request", `PostgreSQL rejected the configuration: ${errors.join("; ")}`);
  }

  requireEnoughResponses(responses, current, next);
}

/** Throws if too few nodes have checked a change. One is enough, except for a new library, which any node may lack. */
function requireEnoughResponses(
  { answers, missing }: MemberResponses<unknown>,
  current: ConfigValues,
  next: ConfigValues,
): void {
  const [unreachable] = missing;
  if (!unreachable) return;
  const [newLibrary] = libraryNames(next).difference(libraryNames(current));
  if (newLibrary === undefined && answers.length > 0) return;

  const subject = newLibrary ?? "The change";
  throw new Problem(
    "conflict",
    `${subject} could not be validated on ${unreachable.node}. ${unreachable.reason}. ` +
      "Start the node or remove it from the cluster",
  );
}

/** Returns PostgreSQL's error for changed pg_hba rules, or null. Throws for rules that are valid but unsafe. */
async function checkRules({ node, settings }: Ha, current: ConfigValues, next: ConfigValues): Promise<string | null> {
  if (next.hba === current.hba) return null;

  const { fault, catalog } = await settings.checkRules(next.hba);
  if (fault !== null) return withNearestMethod(fault);

  const routerHosts = node.members().map(({ id }) => node.state(MEMBER_TABLE).get(id)?.router?.host);
  const mistake = whyUnsafeHbaChange(current.hba, next.hba, {
    catalog,
    hasTls: hasCertificates(node),
    routers: routerHosts.filter((host) => typeof host === "string"),
  });
  if (mistake !== null) throw new Problem("bad_request", mistake);
  return null;
}

/** Whether PostgreSQL uses TLS. A witness has no PostgreSQL, and infers it from its own Raft certificate. */
function hasCertificates({ kind, config }: LocalNode): boolean {
  return (kind === "data" ? config.postgresql : config.raft).tlsCert !== null;
}

function libraryNames({ parameters }: ConfigValues): Set<string> {
  return new Set(Object.values(librariesOf(parameters)).flat());
}
