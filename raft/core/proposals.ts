/**
 * Admits proposals to the log. A leader appends them, and a follower forwards them to its leader.
 *
 * Only refusals are reported. The proposer learns of success by applying the entry, and resends a proposal that was
 * lost (see `node/proposals.ts`).
 *
 * @module
 */
import { appendAsLeader } from "./entries.ts";
import type { ForwardRefused, ForwardRequest, Proposal, ProposalRefusal } from "./messages.ts";
import { send } from "./outbox.ts";
import type { Core, LeaderState } from "./state.ts";
import { noteWaitingMember } from "./replication.ts";

/** Appends proposals on the leader, or forwards them to it. */
export function onPropose(core: Core, proposals: readonly Proposal[]): void {
  if (!core.leader) {
    if (core.leaderId === 0) refuse(core, proposals, "not_leader");
    else forward(core, proposals);
    return;
  }
  for (const proposal of proposals) {
    const reason = appendProposal(core, core.leader, proposal);
    if (reason) refuse(core, [proposal], reason);
  }
}

/** Appends proposals that another member forwarded, and reports the refused ones back. */
export function onForward(core: Core, request: ForwardRequest): void {
  // The proposer answers its caller only after applying the entry, so it needs to hear of the commit promptly.
  noteWaitingMember(core, request.from);

  // A former leader refuses rather than forwards again. Refusals are grouped into one message per reason.
  const refused = new Map<ProposalRefusal, number[]>();
  for (const proposal of request.proposals) {
    const reason = core.leader ? appendProposal(core, core.leader, proposal) : "not_leader";
    if (!reason) continue;
    const ids = refused.get(reason) ?? [];
    ids.push(proposal.id);
    refused.set(reason, ids);
  }
  const { leaderId } = core;
  for (const [reason, ids] of refused) send(core, request.from, { kind: "forward_refused", ids, reason, leaderId });
}

/** Passes the leader's refusal on to the local proposer. */
export function onForwardRefused(core: Core, message: ForwardRefused): void {
  const { reason, leaderId } = message;
  for (const id of message.ids) core.outbox.refused.push({ id, reason, leaderId, forwarded: true });
}

/** Appends a proposal and returns null, or returns why it is refused. */
function appendProposal(core: Core, leader: LeaderState, proposal: Proposal): ProposalRefusal | null {
  const { maxEntryBytes, maxUncommittedBytes } = core.options;
  // Checked first, because unlike the other refusals this one is not worth a retry.
  if (proposal.data.length > maxEntryBytes) return "too_large";
  // The target of a leadership transfer can catch up only if the log stops growing.
  if (leader.transfer) return "transferring";
  // The log is in memory, so it must not grow without limit while followers are slow.
  if (leader.uncommittedBytes >= maxUncommittedBytes) return "busy";
  appendAsLeader(core, leader, proposal.kind, proposal.data);
  return null;
}

/** Refuses local proposals that never left this node, so these attempts are certainly in no log. */
function refuse(core: Core, proposals: readonly Proposal[], reason: ProposalRefusal): void {
  const { leaderId } = core;
  for (const { id } of proposals) {
    core.outbox.refused.push({ id, reason, leaderId, forwarded: false });
  }
}

/** Forwards proposals to the leader in messages of at most `maxAppendBytes`. A larger proposal is sent alone. */
function forward(core: Core, proposals: readonly Proposal[]): void {
  const { maxAppendBytes } = core.options;
  let batch: Proposal[] = [];
  let bytes = 0;
  for (const proposal of proposals) {
    const wouldOverflow = bytes + proposal.data.length > maxAppendBytes;
    if (wouldOverflow && batch.length > 0) {
      send(core, core.leaderId, { kind: "forward", proposals: batch });
      batch = [];
      bytes = 0;
    }
    batch.push(proposal);
    bytes += proposal.data.length;
  }
  if (batch.length > 0) send(core, core.leaderId, { kind: "forward", proposals: batch });
}
