/**
 * Derives a standalone router's credentials from `PGRAFT_SECRET`, so that its container needs no files from the
 * nodes.
 *
 * @module
 */
import { createHmac } from "node:crypto";
import { join } from "node:path";
import { writePrivateFile } from "../../base/mod.ts";
import { deriveCaKey, generateCa } from "../../server/members/credentials/certificates.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import { refuseContainer } from "./refuse.ts";

/** Writes the router's API token. It is derived from the CA's key, which survives a rotation of the secret. */
export async function writeRouteToken(directory: string, caKey: string): Promise<void> {
  await writePrivateFile(
    join(directory, "route_token"),
    createHmac("sha256", caKey).update("route").digest("hex"),
  );
}

/** Writes what a router needs to serve the nodes that have the same PGRAFT_SECRET. */
export async function prepareRouter({ PGRAFT_SECRET: secret }: Environment, directory: string): Promise<void> {
  if (!secret) refuseContainer("The router requires the cluster secret", "PGRAFT_SECRET: the same as on the nodes");
  const ca = generateCa(deriveCaKey(secret.trim()));
  const { writeRouterCertificate } = await import("../../server/router/standalone/certificate.ts");
  await writeRouterCertificate(directory, ca);
  await writeRouteToken(directory, ca.key);
  await writePrivateFile(join(directory, "ca.crt"), ca.certificate.toString());
}
