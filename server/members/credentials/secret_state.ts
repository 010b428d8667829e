/**
 * Tracks the cluster secret in the replicated state, and invalidates it when a member that knows it leaves.
 *
 * A new secret cannot be committed before a member leaves, because that member would replicate it. A second commit
 * afterwards could be interrupted. So the departure is recorded first, which has no effect yet, and validity is derived
 * from the membership: the entry that removes the member also invalidates the secret. The next secret is generated when
 * it is first needed.
 *
 * ```text
 * valid --"depart"--> still valid --member leaves--> invalid --"rotate"--> valid, with a new secret
 * ```
 *
 * @module
 */
import type { Incarnation, Member } from "../../../raft/mod.ts";
import { type CallDeadline, NO_CALL_DEADLINE } from "../../platform/http/call_deadline.ts";
import { DONE, type NodeMachine, valuePart } from "../../platform/state/machine.ts";
import { MEMBER_TABLE } from "../../platform/state/member_table.ts";
import type { Proposer } from "../../platform/state/propose.ts";

/** A replacement reuses a member's ID, so members are compared by incarnation. */
type MemberIdentity = Pick<Member, "id" | "incarnation">;

/** A member that knows the secret, and has left or is about to. */
interface Departure extends MemberIdentity {
  readonly cause: "removal" | "replacement";
}

interface SecretState {
  /** Null while the members' secret files apply. */
  readonly secret: string | null;
  readonly departures: readonly Departure[];
}

type SecretCommand =
  | { readonly type: "depart"; readonly departure: Departure }
  /** `unknownTo` lists the members that had left before the secret was generated. */
  | { readonly type: "rotate"; readonly secret: string; readonly unknownTo: readonly Incarnation[] };

/** Stands for machines that the membership no longer lists. */
export const UNLISTED_MEMBER: MemberIdentity = { id: 0, incarnation: 0 };

function applySecretCommand(state: SecretState, command: SecretCommand): SecretState {
  if (command.type === "depart") {
    const others = state.departures.filter(({ incarnation }) => incarnation !== command.departure.incarnation);
    return { ...state, departures: [...others, command.departure] };
  }
  const { secret, unknownTo } = command;
  const departures = state.departures.filter(({ incarnation }) => !unknownTo.includes(incarnation));
  // Two nodes may rotate concurrently for the same departure. The second finds it cleared and is ignored, because it
  // would revoke tokens signed after the first. A rotation that names no departure always applies.
  const isDuplicate = unknownTo.length > 0 && departures.length === state.departures.length;
  return isDuplicate ? state : { secret, departures };
}

/** The secret that admits new nodes, and signs join tokens and web UI links. */
export const CLUSTER_SECRET = valuePart<SecretState, SecretCommand, typeof DONE>({
  id: 11,
  name: "secret",
  empty: { secret: null, departures: [] },
  apply: (state, command) => ({ state: applySecretCommand(state, command), result: DONE }),
});

/** Records that a member is about to leave. If it stays after all, nothing needs to be undone. */
export async function recordDeparture(
  proposer: Proposer,
  { id, incarnation }: MemberIdentity,
  cause: Departure["cause"],
  deadline: CallDeadline = NO_CALL_DEADLINE,
): Promise<void> {
  await proposer.proposeStep(CLUSTER_SECRET, { type: "depart", departure: { id, incarnation, cause } }, deadline);
}

/** Lists the former members that know the current secret. */
export function formerHolders(machine: NodeMachine, members: readonly MemberIdentity[]): Departure[] {
  const { departures } = machine.get(CLUSTER_SECRET);
  return departures.filter(({ incarnation }) => !members.some((member) => member.incarnation === incarnation));
}

/**
 * Whether a member that knows the secret has left. A replaced one counts only once its successor has registered,
 * because the successor needs the secret while it joins.
 */
export function hasCompletedDeparture(machine: NodeMachine, members: readonly MemberIdentity[]): boolean {
  const table = machine.get(MEMBER_TABLE);
  const hasRegisteredSuccessor = (id: Member["id"]): boolean =>
    members.some((member) => member.id === id && table.get(id)?.incarnation === member.incarnation);
  return formerHolders(machine, members).some(({ id, cause }) => cause !== "replacement" || hasRegisteredSuccessor(id));
}
