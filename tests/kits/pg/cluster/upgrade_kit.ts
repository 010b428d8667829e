import type { ClusterState, MemberId, UpgradeCommand, UpgradeRequest } from "../../../../pg/cluster/mod.ts";
import { attemptCommand } from "./command_kit.ts";
import { applyAccepted, copy, openState } from "./state_kit.ts";

/** The states of an upgrade of {@linkcode openState} from 15 to 18. The new database is 8000. */

type Step = UpgradeCommand extends infer Each ? Each extends unknown ? Omit<Each, "type" | "number" | "atMs"> : never
  : never;

/** A step of the first upgrade, at the time of the policy's test input. */
export function upgradeStep(step: Step): UpgradeCommand {
  return { type: "upgrade", number: 1, atMs: 50_000, ...step };
}

export function beginUpgrade(patch: Partial<UpgradeRequest> = {}): UpgradeCommand {
  const request = { to: { major: 18, binDir: null }, isDryRun: false, keepsOld: false, maxPauseMs: 60_000, author: "" };
  return upgradeStep({ step: "begin", request: { ...request, ...patch } });
}

export function linkedStep(id: MemberId): UpgradeCommand {
  return upgradeStep({ step: "linked", copy: copy(id), systemId: "8000" });
}

export function preparingState(): ClusterState {
  return applyAccepted(openState(), beginUpgrade());
}

export function holdingState(): ClusterState {
  const prepared = [1, 2, 3].map((id) =>
    upgradeStep({ step: "prepared", id, major: 18, rehearsalMs: null, notes: [] })
  );
  return applyAccepted(preparingState(), ...prepared);
}

export function pausedState(): ClusterState {
  return applyAccepted(holdingState(), attemptCommand({ attempt: { kind: "upgrade", target: 1 }, atMs: 50_000 }));
}

/** The primary has stopped with a checkpoint at 100, and these members have the new directory. */
export function linkedState(...ids: MemberId[]): ClusterState {
  const end = { systemId: "7000", timeline: 2, checkpointLsn: 100 };
  return applyAccepted(pausedState(), upgradeStep({ step: "stopped", end }), ...ids.map(linkedStep));
}

/** Node 3 is kept on the old version. */
export function committedUpgradeState(): ClusterState {
  return applyAccepted(linkedState(1, 2, 3), upgradeStep({ step: "commit" }));
}
