/**
 * Counts Raft's messages as they pass the transport, for the statistics of the SQL functions.
 *
 * @module
 */
import type { Message } from "../../../raft/mod.ts";

/** Totals since the node's start. */
export class RaftTraffic {
  messagesReceived = 0;
  heartbeatsSent = 0;
  /** The number of terms in which this node started a vote or pre-vote. */
  electionsStarted = 0;
  #lastElectionTerm = 0;

  countReceived(): void {
    this.messagesReceived += 1;
  }

  countSent({ kind, term }: Message): void {
    if (kind === "heartbeat") this.heartbeatsSent += 1;

    // One election sends a request to every voter, so count each term once.
    const isVoteRequest = kind === "pre_vote" || kind === "vote";
    if (isVoteRequest && term !== this.#lastElectionTerm) {
      this.#lastElectionTerm = term;
      this.electionsStarted += 1;
    }
  }
}
