import { enqueueInput } from "../driver/mod.ts";
import { RaftError } from "../errors.ts";
import { coreOptionsOf } from "./config.ts";
import { type RaftNodeState, runningDriver } from "./node.ts";
import type { RaftTuning } from "./types.ts";

/** Changes the timeouts and limits of a running node. */
export function tuneRaftNode(node: RaftNodeState, tuning: RaftTuning): void {
  const driver = runningDriver(node);
  // Not `core.options`: the core applies an earlier change only in its next turn.
  const now = node.coreOptions;
  const {
    heartbeatIntervalMs = now.heartbeatIntervalMs,
    electionTimeoutMs = now.electionTimeoutMs,
    snapshotDistance = driver.policy.distanceEntries,
    maxAppendEntries = now.maxAppendEntries,
  } = tuning;
  if (!(Number.isSafeInteger(maxAppendEntries) && maxAppendEntries > 0)) {
    const text = `maxAppendEntries ${maxAppendEntries} must be 1 or more`;
    throw new RaftError("bad_call", text);
  }
  const options = {
    ...coreOptionsOf({
      ...node.options.cluster,
      heartbeatIntervalMs,
      electionTimeoutMs,
      snapshotDistance,
    }),
    maxAppendEntries,
  };
  driver.policy = { ...driver.policy, distanceEntries: snapshotDistance };
  node.coreOptions = options;
  enqueueInput(driver, { kind: "retune", options });
}
