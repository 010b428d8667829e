/**
 * How messages and suggested commands refer to a cluster's members.
 *
 * @module
 */

/** Returns a member's display name. */
export type NameOf = (id: number) => string;

/** A member as the argument of a `ctl` command. A name of digits would be taken for another member's ID. */
export function nodeArgument(id: number, name = ""): string {
  return /\D/.test(name) ? name : String(id);
}

/** Describes which standbys must confirm a commit, such as `any 2 of a, b, c`. */
export function describeQuorum(required: number, standbys: readonly string[]): string {
  if (required === 0) return "no standby";
  if (standbys.length === 0) return "the first standby";
  if (required >= standbys.length) return standbys.join(" and ");
  return required === 1 ? standbys.join(" or ") : `any ${required} of ${standbys.join(", ")}`;
}
