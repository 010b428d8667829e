import { messageOf } from "../../base/mod.ts";
import type { Epoch, Timeline } from "../cluster/mod.ts";
import {
  configureStart,
  recordConfigFault,
  resetConfigStatus,
  type WithConfig,
} from "./configuring.ts";
import { holdGuard, type WithGuard } from "./guarding.ts";
import type { WithDurable } from "./stores.ts";

/** How long the server may take to stop, to start and to promote. */
const LOWER_TIMEOUT_MS = 60_000;

/** The promotion with `hot_standby` off (T30). */
export interface WithLowering extends WithConfig, WithDurable, WithGuard {
  readonly lowering: {
    isRunning: boolean;
    /** The epoch in which such a promotion failed; 0 for none. */
    failedEpoch: Epoch;
  };
}

/** Creates `agent.lowering`. */
export function createLoweringPart(): WithLowering["lowering"] {
  return { isRunning: false, failedEpoch: 0 };
}

/**
 * Promotes with lower values of the settings that standbys must match, if so configured and this is a
 * switchover. That needs an extra restart, so a failover never does it (T30). The sync rule, closed pg_hba.conf and
 * epoch are already on disk and bind the restarted server, even if the agent dies meanwhile.
 *
 * @returns Whether it promoted so; otherwise nothing has changed.
 */
export async function tryPromoteWithLowerLimits(
  agent: WithLowering,
  timeline: Timeline,
): Promise<boolean> {
  const { instance, ports, log } = agent.options;
  const { epoch } = agent.durable.saved;
  if (agent.lowering.failedEpoch === epoch) return false;
  const record = ports.state().history.find((one) => one.epoch === epoch);
  if (record?.kind !== "switchover") return false;
  await configureStart(agent);
  const names = await instance.settingsToLower();
  if (names.length === 0) return false;
  log(
    "info",
    `Restarting PostgreSQL during the promotion to lower ${names.join(", ")}`,
  );
  agent.lowering.isRunning = true;
  try {
    await instance.promoteWithLowerLimits({
      timeline,
      timeoutMs: LOWER_TIMEOUT_MS,
    });
  } catch (error) {
    agent.lowering.failedEpoch = epoch;
    const fault = `${names.join(", ")} could not be lowered: ${
      messageOf(error)
    }`;
    recordConfigFault(agent, fault);
    throw new Error(fault);
  } finally {
    agent.lowering.isRunning = false;
  }
  await holdGuard(agent);
  resetConfigStatus(agent);
  log("info", `Promoted to timeline ${timeline}`);
  return true;
}
