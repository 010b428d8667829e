import tls from "node:tls";
import { messageOf } from "../../base/mod.ts";
import { TlsError, type TlsFiles, type TlsMaterial } from "./tls_files.ts";

/** The time limit for the test handshake. A busy machine must not keep a node from starting. */
const HANDSHAKE_TIMEOUT_MS = 60_000;

/**
 * Runs a real handshake on loopback. It finds problems that the static checks miss, such as a weak signature.
 *
 * @param files The file paths.
 * @param material The file contents, including the CAs.
 * @param isCaller Whether the node also presents its certificate as a client.
 * @throws {TlsError} If the handshake fails.
 */
export async function testHandshake(
  { section, cert, ca }: TlsFiles,
  material: TlsMaterial & { readonly ca: string },
  isCaller: boolean,
): Promise<void> {
  const server = tls.createServer({
    cert: material.cert,
    key: material.key,
    ca: material.ca,
    requestCert: isCaller,
    rejectUnauthorized: isCaller,
  });
  try {
    await runHandshake(server, material, isCaller);
  } catch (error) {
    throw new TlsError(
      `${section}.tls_cert: the certificate in ${cert} would not be accepted by a client that trusts ${ca} (${
        messageOf(error)
      }); issue one anew, with a key and a signature that TLS 1.2 takes`,
      { cause: error },
    );
  } finally {
    server.close();
  }
}

async function runHandshake(
  server: tls.Server,
  { cert, key, ca }: TlsMaterial & { readonly ca: string },
  isCaller: boolean,
): Promise<void> {
  const listening = Promise.withResolvers<void>();
  const greeted = Promise.withResolvers<void>();
  server.on("secureConnection", (socket) => {
    socket.on("error", () => {});
    socket.end();
    greeted.resolve();
  });
  server.on("tlsClientError", greeted.reject);
  server.on("error", listening.reject);
  server.listen(0, "127.0.0.1", listening.resolve);
  await listening.promise;
  const address = server.address();
  const port = typeof address === "object" ? address?.port ?? 0 : 0;
  const timer = setTimeout(
    () => greeted.reject(new Error("the handshake timed out")),
    HANDSHAKE_TIMEOUT_MS,
  );
  try {
    const [conn] = await Promise.all([
      connectClient(port, ca, isCaller ? { cert, key } : null),
      greeted.promise,
    ]);
    conn.close();
  } finally {
    clearTimeout(timer);
  }
}

async function connectClient(
  port: number,
  ca: string,
  shown: { readonly cert: string; readonly key: string } | null,
): Promise<Deno.TlsConn> {
  const conn = await Deno.connectTls({
    hostname: "127.0.0.1",
    port,
    caCerts: [ca],
    // The name was checked already, and the test can only connect to loopback.
    unsafelyDisableHostnameVerification: true,
    ...(shown ?? {}),
  });
  try {
    await conn.handshake();
    return conn;
  } catch (error) {
    conn.close();
    throw error;
  }
}
