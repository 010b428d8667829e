/**
 * The last check of a certificate: the node connects to itself with it, using the TLS libraries that its listeners and
 * its peers use.
 *
 * @module
 */
import { once } from "node:events";
import type { AddressInfo } from "node:net";
import tls from "node:tls";
import { messageOf } from "../../../base/mod.ts";
import { type ConfiguredTlsFiles, TlsError, type TlsMaterial } from "./files.ts";

/** The time limit for the test handshake. A busy machine must not keep a node from starting. */
const HANDSHAKE_TIMEOUT_MS = 60_000;

/**
 * Runs a real handshake on loopback. It finds problems that the static checks miss, such as a weak signature.
 *
 * @param authorities The CAs that both sides trust, as PEM.
 * @throws {TlsError} If the handshake fails or times out.
 */
export async function testHandshake(
  files: ConfiguredTlsFiles,
  { cert, key }: TlsMaterial,
  authorities: string,
  { isClientCertificate }: { readonly isClientCertificate: boolean },
): Promise<void> {
  const server = tls.createServer({
    cert,
    key,
    ca: authorities,
    requestCert: isClientCertificate,
    rejectUnauthorized: isClientCertificate,
  });
  const accepted = Promise.withResolvers<void>();
  server.on("secureConnection", (socket) => {
    // The handshake has succeeded, so a reset while the connection closes does not matter.
    socket.on("error", () => {});
    socket.end();
    accepted.resolve();
  });
  server.on("tlsClientError", accepted.reject);

  const timer = setTimeout(() => accepted.reject(new Error("the handshake timed out")), HANDSHAKE_TIMEOUT_MS);
  using cleanup = new DisposableStack();
  const connect = async (): Promise<void> => {
    await once(server.listen(0, "127.0.0.1"), "listening");
    const clientCertificate = isClientCertificate ? { cert, key } : {};
    const conn = await Deno.connectTls({
      hostname: "127.0.0.1",
      port: (server.address() as AddressInfo).port,
      caCerts: [authorities],
      // The name was checked already, and the test can only connect to loopback.
      unsafelyDisableHostnameVerification: true,
      ...clientCertificate,
    });
    cleanup.defer(() => conn.close());
    await conn.handshake();
  };

  // Either side may be the one that rejects the certificate, so wait for both.
  try {
    await Promise.all([connect(), accepted.promise]);
  } catch (error) {
    throw new TlsError(
      `${files.section}.tls_cert`,
      `the certificate in ${files.cert} would not be accepted by a client that trusts ${files.ca} ` +
        `(${messageOf(error)}); reissue it with a key type and signature algorithm that TLS 1.2 supports`,
      { cause: error },
    );
  } finally {
    clearTimeout(timer);
    server.close();
  }
}
