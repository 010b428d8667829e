/** Thrown when embedded PostgreSQL is not available. */
export class EmbeddedError extends Error {
  override readonly name = "EmbeddedError";
}
