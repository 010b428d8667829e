/** What the commands say that end the validity of a cluster secret. */

export const CA_NOT_REPLACED = "The CA was not replaced, and every previous secret yields its key. " +
  "A former machine is trusted until you have followed docs/disasters/leaked-secret.md";

export function describePreviousSecret(isInvalidated: boolean): string {
  return isInvalidated
    ? "The previous cluster secret and its join tokens are no longer valid"
    : "The cluster secret that you supplied stays valid, and health warns until you run pgraft ctl secret rotate";
}
