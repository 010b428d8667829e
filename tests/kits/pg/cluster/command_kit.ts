import {
  type AttemptCommand,
  type BootstrapDatabaseCommand,
  type ClusterCommand,
  type ClusterState,
  EMPTY_STATE,
  type RegisterCommand,
} from "../../../../pg/cluster/mod.ts";
import { applyAccepted } from "./state_kit.ts";

/** A command that registers a member. */
export function registerCommand(id: number, mode: "quorum" | "off" = "quorum"): RegisterCommand {
  return { type: "register", id, host: `h${id}`, port: 5432, version: "15.18", mode, verifier: `verifier of ${id}` };
}

/** A command by which the bootstrap node reports that it has created the database. */
export function bootstrapCommand(bootstrapNode: number, attempt: number): BootstrapDatabaseCommand {
  return {
    type: "found",
    bootstrapNode,
    attempt,
    systemId: "7000",
    incarnation: bootstrapNode * 10,
    parameters: {},
    cluster: { maximumLagBytes: 1000, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
    hba: [],
    timeline: 2,
    isAdopted: false,
    atMs: 5,
  };
}

/** A command that starts a failover attempt for epoch 2. */
export function attemptCommand(patch: Partial<AttemptCommand> = {}): AttemptCommand {
  return {
    type: "attempt",
    epoch: 2,
    expected: { kind: "open", epoch: 1 },
    attempt: { kind: "automatic" },
    reason: "node_down",
    detail: { kind: "stopped" },
    lostAtMs: 1,
    atMs: 2,
    ...patch,
  };
}

/** Three members that have registered, none of them with a database. */
export function registeredState(): ClusterState {
  return applyAccepted(EMPTY_STATE, registerCommand(1), registerCommand(2), registerCommand(3));
}

/** The state right after bootstrap, with the first configuration version. */
export function bootstrappedState(): ClusterState {
  const appointed = { type: "appoint", bootstrapNode: 1, after: 0 } as const;
  return applyAccepted(registeredState(), appointed, bootstrapCommand(1, 1));
}

/** A command that sets `work_mem`. `after` must be the latest configuration version. */
export function configureCommand(after: number, value: string): ClusterCommand {
  return {
    type: "configure",
    after,
    parameters: { work_mem: value },
    cluster: { synchronousMode: "quorum", maximumLagBytes: 1000, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
    hba: [],
    author: "ann",
    comment: "",
    atMs: after,
  };
}
