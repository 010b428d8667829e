import { type ClusterState, hasLeftRules, roleName } from "../cluster/mod.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** Maps the roles that may stream, clone and rewind to their password verifiers. */
function wantedRoles(state: ClusterState): Map<string, string> {
  const wanted = new Map<string, string>();
  for (const member of state.members.values()) {
    const { id, verifier } = member;
    if (hasLeftRules(state, member)) continue;
    wanted.set(roleName(id), verifier);
  }
  return wanted;
}

/**
 * Plans the step that enables the wanted replication roles and disconnects all others. A standby gets its roles from
 * the primary, but must terminate unwanted sessions itself.
 */
export function planLogins(
  state: ClusterState,
  view: LocalView,
): AgentStep | null {
  const { server, logins: { roles, users } } = view;
  const members = wantedRoles(state);
  const isWanted = (name: string): boolean => members.has(name);
  const isRight = server.kind !== "primary" ||
    ([...roles.keys()].every(isWanted) &&
      [...members].every(([name, verifier]) => roles.get(name) === verifier));
  return isRight && users.every(isWanted)
    ? null
    : { kind: "set_logins", members };
}

const MARK_CHARS = 12;

/** A short fingerprint of a verifier. A member looks for its own among those that the primary reports. */
export function verifierFingerprint(verifier: string): string {
  return verifier.slice(-MARK_CHARS);
}

/** The fingerprints of the member passwords that this server accepts. */
export function acceptedFingerprints(
  { logins: { roles } }: LocalView,
): string[] {
  return [...roles.values()].map(verifierFingerprint);
}

/** Proposes `exclude` for a leaving member that can no longer log in. */
export function planExclusion(
  state: ClusterState,
  { server }: LocalView,
): AgentStep | null {
  if (server.kind !== "primary") return null;
  for (const member of state.members.values()) {
    if (member.excluded || !hasLeftRules(state, member)) continue;
    const { id } = member;
    return { kind: "propose", command: { type: "exclude", id } };
  }
  return null;
}
