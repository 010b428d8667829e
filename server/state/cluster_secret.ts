/**
 * The secret that new nodes need to join: null while the members' secret files apply, empty while joins are blocked.
 * It is replicated in the `settings` part, but never shown with the settings.
 */
export type ClusterSecret = string | null;

/** Encodes a change of the secret. */
export function encodeSecret(secret: string): Uint8Array {
  return new TextEncoder().encode(JSON.stringify({ secret }));
}

/** Decodes a change of the secret; null if the data changes other settings. */
export function decodeSecret(data: Uint8Array): string | null {
  const { secret }: { readonly secret?: string } = JSON.parse(
    new TextDecoder().decode(data),
  );
  return secret ?? null;
}
