import {
  type Core,
  describeConfiguration,
  lastIndex,
  lastTerm,
  latestConfiguration,
  type Message,
} from "../../../raft/mod.ts";

/** Describes a node in one line, for traces and failed checks. */
export function describeCore(core: Core): string {
  const { log } = core;
  const log_ = `${log.baseIndex}..${lastIndex(log)}@${lastTerm(log)}`;
  const { configuration } = latestConfiguration(core.configurations);
  return `${core.id} ${core.role} term ${core.term} vote ${core.votedFor} ` +
    `leader ${core.leaderId} commit ${core.commit} log ${log_} ` +
    `durable ${log.stableIndex} members ${describeConfiguration(configuration)}`;
}

/** Describes a message in one line. */
export function describeMessage(message: Message): string {
  const head = `${message.from}>${message.to} ${message.kind} t${message.term}`;
  switch (message.kind) {
    case "pre_vote":
    case "vote":
      return `${head} log ${message.lastIndex}@${message.lastTerm}` +
        `${message.early ? " early" : ""}${message.transfer ? " transfer" : ""}`;
    case "pre_vote_response":
    case "vote_response":
      return `${head} ${message.granted ? "granted" : "refused"}`;
    case "append": {
      const { prevIndex, prevTerm, entries, commit } = message;
      return `${head} after ${prevIndex}@${prevTerm} +${entries.length} commit ${commit}`;
    }
    case "append_response":
      return `${head} ${message.ok ? "ok" : "no"} ${message.index}` +
        (message.ok ? "" : ` hint ${message.hintIndex}@${message.hintTerm}`);
    case "heartbeat":
      return `${head} commit ${message.commit} round ${message.round}`;
    case "heartbeat_response":
      return `${head} round ${message.round}`;
    case "snapshot_chunk":
      return `${head} ${message.snapshot.index} bytes ${message.offset}+${message.data.length}`;
    case "snapshot_response":
      return `${head} ${message.index} ${message.done ? "done" : `next ${message.nextOffset}`}`;
    case "forward":
      return `${head} ${message.proposals.length} proposals`;
    case "forward_refused":
      return `${head} ${message.ids.length} ${message.reason}`;
    case "read_index":
      return `${head} ${message.requestId}`;
    case "read_index_response":
      return `${head} ${message.requestId} at ${message.index}`;
    default:
      return head;
  }
}
