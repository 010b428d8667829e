import { messageOf } from "../../base/mod.ts";
import { clusterSettings, newestConfig } from "../cluster/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { checkClientLogins, wantedHbaRules } from "./login_checks.ts";
import { updateServerFiles } from "./standby_steps.ts";

/** The delay before the rules are checked or proposed again after an attempt that failed. */
const RETRY_MS = 2000;

/**
 * Puts the cluster's pg_hba rules in force once this node's PostgreSQL has accepted all of them, and checks that
 * clients can log in. The checks run in the background, so no change of primary waits for them.
 */
export async function reconcileHba(agent: AgentState): Promise<void> {
  const { lettingIn, options: { instance, log, clock } } = agent;
  if (lettingIn.isAsking) return;
  if (lettingIn.mustReload) {
    if (isOpen(agent)) {
      await updateServerFiles(agent, {});
      await instance.reload({ settle: false });
    }
    lettingIn.mustReload = false;
    lettingIn.inForce = await instance.acceptedRules();
  }
  const task = nextTask(agent);
  if (task === null) return;
  lettingIn.isAsking = true;
  agent.askingEnded = task(agent).catch((error) => {
    log("warning", messageOf(error));
    lettingIn.retryAtMs = clock.nowMs() + RETRY_MS;
  }).finally(() => {
    lettingIn.isAsking = false;
    if (lettingIn.mustReload) agent.waker.wake();
  });
}

function isOpen({ view, rendered }: AgentState): boolean {
  const kind = view?.server.kind;
  return (kind === "primary" || kind === "standby") && rendered.hba === "open";
}

function nextTask(
  agent: AgentState,
): ((agent: AgentState) => Promise<void>) | null {
  const { lettingIn, view, job, options: { clock, ports } } = agent;
  if (view?.data.kind !== "present" || job !== null) return null;
  const nowMs = clock.nowMs();
  const mayTry = nowMs >= lettingIn.retryAtMs;
  const { version } = wantedHbaRules(agent);
  if (mayTry && version !== lettingIn.checkedVersion) return checkWantedRules;
  if (!isOpen(agent)) return null;
  const mustSeed = version === 0 && view.server.kind === "primary" &&
    ports.knowsOwnRoles();
  if (mayTry && mustSeed) return seedClusterRules;
  return nowMs >= lettingIn.loginCheckAtMs ? checkClientLogins : null;
}

async function checkWantedRules(agent: AgentState): Promise<void> {
  const { lettingIn, options: { instance, log, hba } } = agent;
  const wanted = wantedHbaRules(agent);
  const isFirst = lettingIn.checkedVersion === null;
  if (
    isFirst && hba.length > 0 &&
    JSON.stringify(hba) !== JSON.stringify(wanted.rules)
  ) {
    log(
      "warning",
      "[postgresql.hba] differs from the cluster's rules and is ignored: see pgraft ctl config show",
    );
  }
  await instance.wantRules(wanted);
  const fault = await instance.settleRules();
  lettingIn.checkedVersion = wanted.version;
  lettingIn.refused = fault;
  lettingIn.mustReload = true;
  if (fault === null) return;
  const effect = fault.isShut
    ? "No client can log in"
    : "The previous rules stay in force";
  log(
    "error",
    `${fault.why}. ${effect}: correct the rule with pgraft ctl config set`,
  );
}

/** A cluster of pgraft 0.1.0 has no rules of its own. It takes the primary's once all members are upgraded. */
async function seedClusterRules(
  { lettingIn, options }: AgentState,
): Promise<void> {
  const { ports, id, clock } = options;
  lettingIn.retryAtMs = clock.nowMs() + RETRY_MS;
  const config = newestConfig(ports.state());
  if (config === null) return;
  await ports.propose({
    type: "configure",
    after: config.version,
    parameters: config.parameters,
    cluster: clusterSettings(ports.state()),
    hba: lettingIn.inForce?.rules ?? options.hba,
    author: `node ${id}`,
    comment: "The primary's pg_hba rules at the end of the upgrade",
    atMs: ports.wallMs(),
  });
}
