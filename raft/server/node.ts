import {
  type Clock,
  type Random,
  systemClock,
  systemRandom,
} from "../../base/mod.ts";
import {
  type CoreOptions,
  latestConfiguration,
  memberOf,
} from "../core/mod.ts";
import type { Driver } from "../driver/mod.ts";
import { RaftError } from "../errors.ts";
import type { RaftTransport, StoredLog } from "../ports.ts";
import { coreOptionsOf } from "./config.ts";
import { validateMemberIds } from "./member_ids.ts";
import type { DriverLoop } from "./loop.ts";
import type { RaftServerOptions } from "./types.ts";

/** The lifecycle phase of a node. */
export type RaftNodePhase =
  | { readonly kind: "new" }
  | { readonly kind: "open"; stored: StoredLog; isFounded: boolean }
  | {
    readonly kind: "running";
    readonly driver: Driver;
    readonly loop: DriverLoop;
    readonly transport: RaftTransport;
  }
  | {
    readonly kind: "stopped";
    readonly reason: RaftError;
    /** Null if it never ran. */
    readonly driver: Driver | null;
  };

/** The state of a server. */
export interface RaftNodeState {
  readonly options: RaftServerOptions;
  coreOptions: CoreOptions;
  readonly clock: Clock;
  readonly random: Random;
  readonly listeners: Set<() => void>;
  /** Aborts disk retries and pauses when the node stops. */
  readonly stopping: AbortController;
  readonly ended: PromiseWithResolvers<RaftError | null>;
  phase: RaftNodePhase;
}

/** Creates an uninitialized node. */
export function createRaftNodeState(options: RaftServerOptions): RaftNodeState {
  const problem = validateMemberIds([options.id]);
  if (problem) throw new RaftError("bad_call", problem);
  return {
    options,
    coreOptions: coreOptionsOf(options.cluster),
    clock: options.clock ?? systemClock(),
    random: options.random ?? systemRandom(),
    listeners: new Set(),
    stopping: new AbortController(),
    ended: Promise.withResolvers(),
    phase: { kind: "new" },
  };
}

/** Returns the driver, or throws if the node is not running. */
export function runningDriver({ phase }: RaftNodeState): Driver {
  switch (phase.kind) {
    case "running":
      return phase.driver;
    case "stopped":
      throw phase.reason;
    default:
      throw new RaftError(
        "bad_call",
        "The node does not run yet; call start first",
      );
  }
}

/** Adds the leader's id and address, if known, to a `not_leader` error. */
export function withLeaderHint({ core }: Driver, error: RaftError): RaftError {
  if (error.code !== "not_leader" || core.leaderId === 0) return error;
  const { configuration } = latestConfiguration(core.configurations);
  const address = memberOf(configuration, core.leaderId)?.address ?? "";
  const leader = { id: core.leaderId, address };
  return new RaftError(error.code, error.message, { leader, cause: error });
}

/** A failing disk stops a node at any moment, so its last state stays readable. */
export function observedDriver(node: RaftNodeState): Driver {
  const { phase } = node;
  return phase.kind === "stopped" && phase.driver || runningDriver(node);
}
