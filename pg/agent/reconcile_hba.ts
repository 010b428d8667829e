import { messageOf } from "../../base/mod.ts";
import type { HbaRuleSet, RulesFault } from "../instance/mod.ts";
import type { WithJobs } from "./job_runner.ts";
import { isServerAnswering, isServerUp } from "./latest_view.ts";
import {
  checkClientLogins,
  updateServerFiles,
  wantedHbaRules,
  type WithFiles,
} from "./server_files.ts";

/** The delay before the rules are checked again after an attempt that failed. */
const RETRY_MS = 2000;
/** The interval between checks of refused rules. The operator may have corrected a file that they name. */
const RECHECK_MS = 5000;

/** The status of the user's pg_hba rules. */
export interface WithHba extends WithFiles, WithJobs {
  readonly hba: {
    isChecking: boolean;
    /** The configuration version whose rules PostgreSQL parsed last. */
    checkedVersion: number | null;
    /** When the rules may be checked again after a check that could not run. */
    retryAtMs: number;
    /** When refused rules are checked again; infinite while none are refused. */
    recheckAtMs: number;
    /** The rules by which the server admits clients; null until PostgreSQL has accepted a set. */
    inForce: HbaRuleSet | null;
    /** Whether PostgreSQL must still reload the accepted rules. */
    mustReload: boolean;
    /** Why the configured rules were rejected; null if they were not. */
    refused: RulesFault | null;
  };
}

/** Creates `agent.hba`. */
export function createHbaPart(inForce: HbaRuleSet | null): WithHba["hba"] {
  return {
    isChecking: false,
    checkedVersion: null,
    retryAtMs: -Infinity,
    recheckAtMs: Infinity,
    inForce,
    mustReload: false,
    refused: null,
  };
}

/**
 * Puts the cluster's pg_hba rules in force once this node's PostgreSQL has accepted all of them, and checks that
 * clients can log in. The checks run in the background, so no change of primary waits for them.
 */
export async function reconcileHba(agent: WithHba): Promise<void> {
  const { hba, options: { instance, log, clock } } = agent;
  if (hba.isChecking) return;
  if (hba.mustReload) {
    if (isOpen(agent)) {
      await updateServerFiles(agent, {});
      await instance.reload({ settle: false });
    }
    hba.mustReload = false;
    hba.inForce = await instance.acceptedRules();
  }
  const task = nextTask(agent);
  if (task === null) return;
  hba.isChecking = true;
  agent.tasks.own(
    task(agent).catch((error) => {
      log("warning", messageOf(error));
      hba.retryAtMs = clock.nowMs() + RETRY_MS;
    }).finally(() => {
      hba.isChecking = false;
      if (hba.mustReload) agent.waker.wake();
    }),
  );
}

function isOpen(agent: WithHba): boolean {
  return isServerUp(agent) && agent.files.rendered.hba === "open";
}

function nextTask(
  agent: WithHba,
): ((agent: WithHba) => Promise<void>) | null {
  const {
    hba,
    observed: { view },
    jobs: { running: job },
    options: { clock },
  } = agent;
  if (view?.data.kind !== "present" || job !== null) return null;
  const nowMs = clock.nowMs();
  const { version } = wantedHbaRules(agent);
  const isDue = version !== hba.checkedVersion || nowMs >= hba.recheckAtMs;
  if (isDue && nowMs >= hba.retryAtMs) return checkWantedRules;
  if (!isOpen(agent) || !isServerAnswering(agent)) return null;
  return nowMs >= agent.loginCheck.dueAtMs ? checkLogins : null;
}

async function checkLogins(agent: WithHba): Promise<void> {
  if (await checkClientLogins(agent)) agent.hba.mustReload = true;
}

async function checkWantedRules(agent: WithHba): Promise<void> {
  const { hba, options: { instance, log, clock, hba: fromFile } } = agent;
  const wanted = wantedHbaRules(agent);
  const isFirst = hba.checkedVersion === null;
  if (
    isFirst && fromFile.length > 0 &&
    JSON.stringify(fromFile) !== JSON.stringify(wanted.rules)
  ) {
    log(
      "warning",
      "[postgresql.hba] differs from the cluster's rules and is ignored: see pgraft ctl config show",
    );
  }
  await instance.wantRules(wanted);
  const fault = await instance.validateWantedRules();
  hba.checkedVersion = wanted.version;
  hba.recheckAtMs = fault === null ? Infinity : clock.nowMs() + RECHECK_MS;
  if (fault !== null && fault.why === hba.refused?.why) return;
  hba.refused = fault;
  hba.mustReload = true;
  if (fault === null) return;
  const effect = fault.isShut
    ? "No client can log in"
    : "The previous rules stay in force";
  log(
    "error",
    `${fault.why}. ${effect}: correct the rule with pgraft ctl config set`,
  );
}

/** Returns what is wrong with this node's pg_hba rules, or null. */
export function describeHbaFault(
  { hba: { refused }, loginCheck: { parseError } }: WithHba,
): string | null {
  if (refused !== null) return refused.why;
  return parseError === null
    ? null
    : `PostgreSQL can't read its pg_hba.conf: ${parseError}`;
}

/** Returns why no client can log in on this node, or null. */
export function whyLoginsFail(agent: WithHba): string | null {
  const { refused, inForce } = agent.hba;
  const { parseError, result: login } = agent.loginCheck;
  if (refused?.isShut) return refused.why;
  if (inForce?.rules.length === 0) return "there is no pg_hba rule";
  if (login.kind === "refused") return describeHbaFault(agent) ?? login.why;
  // A standby tries no login, so it cannot tell whether it still has the rules of a closed server.
  const isStandby = agent.observed.view?.server.kind === "standby";
  return isStandby && parseError !== null ? describeHbaFault(agent) : null;
}
