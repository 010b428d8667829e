import {
  type ClusterCommand,
  type CommandResult,
  encodeClusterCommand,
} from "../../pg/cluster/mod.ts";
import type { ProposeOptions, RaftServer } from "../../raft/mod.ts";
import type { CallDeadline } from "../request/mod.ts";
import { createPartProposer, proposeStep } from "../state/mod.ts";

/** Proposes cluster commands to Raft. */
export interface Proposer {
  /**
   * Resolves with the command's result once it is applied here.
   *
   * @throws {RaftError} If the command was not committed in time, or the outcome is unknown.
   */
  propose(
    command: ClusterCommand,
    options?: ProposeOptions,
  ): Promise<CommandResult>;
  /** Proposes a command as one step of a request, within the request's deadline. */
  proposeFor(
    command: ClusterCommand,
    end: CallDeadline,
  ): Promise<CommandResult>;
}

/** Creates a proposer on a Raft server. */
export function createProposer(
  raft: Pick<RaftServer, "proposeOperation">,
): Proposer {
  const commit = createPartProposer(raft);
  const stepOf = (command: ClusterCommand) =>
    ({ part: "cluster", data: encodeClusterCommand(command) }) as const;
  return {
    propose: async (command, options = {}) =>
      resultOf(await commit({ ...stepOf(command), once: null }, options)),
    proposeFor: async (command, end) =>
      resultOf(await proposeStep(commit, stepOf(command), end)),
  };
}

function resultOf(bytes: Uint8Array): CommandResult {
  return JSON.parse(new TextDecoder().decode(bytes));
}
