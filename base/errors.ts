/**
 * Returns the message of an error.
 *
 * @param error Anything that was thrown.
 * @returns The `message` of an `Error`; any other value as a string.
 */
export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
