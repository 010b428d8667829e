/**
 * Whether a node's router can serve new read-write sessions, for `/readyz/router`. Load balancers and keepalived act on
 * it, so it keeps passing while a login would only wait, as during a failover. The route needs no authentication, so
 * the reasons never quote PostgreSQL's output.
 *
 * @module
 */
import { failoverTimeoutMs, primaryId } from "../../pg/cluster/mod.ts";
import {
  assessWritability,
  cannotConnectToPrimary,
  currentReport,
  downtimeMs,
  isOpenPrimary,
} from "../../pg/policy/mod.ts";
import { type Evidence, evidenceOf } from "../status/fault_tolerance.ts";
import { defaultWaitTimeoutMs } from "./data_path/timeouts.ts";
import type { Routing } from "./service.ts";

/** Returns why logins through this node's router fail; null if they succeed, or wait for a new primary. */
export async function whyRouterNotReady({ ha, router }: Routing): Promise<string | null> {
  if (!await router?.isReady()) return "See pgraft ctl node router status and pgraft ctl status";

  const { config, providers } = ha.node;
  const state = ha.state();
  // With passthrough, it is the client that decides whether to verify the certificate.
  const verifiesPrimary = config.router.tls === "terminate";
  if (verifiesPrimary && providers.hasExpiredCertificate(primaryId(state), "postgresql")) {
    return "The primary's certificate has expired; see pgraft ctl status";
  }
  const waitTimeoutMs = config.router.waitTimeoutMs ?? defaultWaitTimeoutMs(failoverTimeoutMs(state));
  return whyLoginsFail(evidenceOf(ha), waitTimeoutMs);
}

/**
 * Returns why the primary cannot be logged in to from this node. A primary without free connection slots does not
 * count: withdrawing every router would also cut off the sessions that have one.
 */
export function whyLoginsFail(
  { state, observations, group }: Pick<Evidence, "state" | "observations" | "group">,
  waitTimeoutMs: number,
): string | null {
  // Sessions and logins wait for the whole pause of a major upgrade.
  const stage = state.upgrade?.stage;
  if (stage === "paused" || stage === "committed") return null;

  const report = currentReport(observations, primaryId(state));
  if (report?.loginsRefused !== undefined) return "The primary is rejecting all logins; see pgraft ctl status";

  const isCutOff = assessWritability(state, observations, group).kind === "no_new_connections";
  if (isCutOff) return "This node cannot connect to the primary; see pgraft ctl status";

  // The last report counts, because PostgreSQL may keep serving while its agent is stopped.
  const lastReport = observations.get(primaryId(state))?.report ?? null;
  const hasPrimary = isOpenPrimary(state, lastReport) && !cannotConnectToPrimary(state, observations, group.localId);
  const isOverdue = downtimeMs(observations) >= waitTimeoutMs;
  return !hasPrimary && isOverdue ? "No primary is accepting connections; see pgraft ctl status" : null;
}
