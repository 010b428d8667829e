/**
 * Messages shared by the commands that invalidate the cluster secret, such as a removal, a rotation or a restore.
 *
 * @module
 */

/** Warns that a new secret does not revoke the trust in certificates. */
export const CA_NOT_REPLACED =
  "The CA was not replaced, so removed hosts remain trusted. Action is required only if someone else may have an " +
  "old disk or a previous cluster secret, which reveals the CA key. In that case, " +
  "follow docs/runbooks/rotate-credentials.md";

/**
 * Says whether the previous secret still works. One that the operator supplied is not invalidated automatically.
 */
export function describePreviousSecret(isInvalidated: boolean): string {
  return isInvalidated
    ? "The previous cluster secret and its join tokens are no longer valid"
    : "The cluster secret that you supplied stays valid. " +
      "A health warning is shown until you run pgraft ctl token secret rotate";
}
