/**
 * Names the two downloads of a tunnel. A download request carries nothing but a name, so the name must also tell the
 * server's end where the client is.
 *
 * @module
 */

/** Identifies one tunnel in the cluster. */
export interface TunnelId {
  /** The node that has accepted the client. */
  readonly clientNode: number;
  readonly uuid: string;
}

/** The name of the download that carries what one side sends. */
export function downloadName(side: "client" | "server", { clientNode, uuid }: TunnelId): string {
  return `sql-${side}-${clientNode}-${uuid}`;
}

/** The inverse of {@linkcode downloadName} for the server's side; null for any other download. */
export function parseServerDownloadName(name: string): TunnelId | null {
  const [, clientNode, uuid] = /^sql-server-(\d+)-([\da-f-]+)$/.exec(name) ?? [];
  return clientNode && uuid ? { clientNode: Number(clientNode), uuid } : null;
}
