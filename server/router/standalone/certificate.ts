/**
 * Generates the certificate of a standalone router whose operator has configured none.
 *
 * @module
 */
import { join } from "node:path";
import {
  type ClusterCa,
  generateCa,
  generateTlsKey,
  issueNodeCertificate,
} from "../../members/credentials/certificates.ts";

/**
 * Writes a new key and certificate. Even without the cluster's CA, they suffice for `sslmode=require` and channel
 * binding.
 */
export async function writeRouterCertificate(
  directory: string,
  authority: ClusterCa = generateCa(),
): Promise<{ cert: string; key: string }> {
  const files = { cert: join(directory, "router.crt"), key: join(directory, "router.key") };
  const key = generateTlsKey();
  const node = { name: "pgraft router", hosts: [Deno.hostname(), "localhost", "127.0.0.1"], key };
  const certificate = issueNodeCertificate(authority, node, Date.now());
  await Deno.writeTextFile(files.key, key, { mode: 0o600 });
  await Deno.writeTextFile(files.cert, certificate.toString());
  return files;
}
