/**
 * Lets `fetch` reach a peer at its last known address while DNS fails.
 *
 * `fetch` takes no resolver. An IP address in the URL would change the name that the certificate must match, and Deno's
 * `tcp` proxy transport skips TLS altogether. So the connection goes through a SOCKS5 relay (RFC 1928, RFC 1929) in
 * this process. TLS remains end to end, and is verified against the host name.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { Duplex } from "node:stream";
import { connectTo, PEER_ADDRESSES } from "../../base/mod.ts";

const HANDSHAKE_TIMEOUT_MS = 5000;
const MAX_CONNECTIONS = 256;
const USERNAME = "pgraft";

// The relay's three replies: select password authentication, accept the login, and report success with the address
// 0.0.0.0:0.
const USE_PASSWORD = Uint8Array.of(5, 2);
const AUTHENTICATED = Uint8Array.of(1, 0);
const CONNECTED = Uint8Array.of(5, 0, 0, 1, 0, 0, 0, 0, 0, 0);
/** In a request, the host name is between a header and the port. */
const HEADER_BYTES = 5;
const PORT_BYTES = 2;

/** Started when it is first needed. It does not keep the process alive. */
let relay: Promise<Deno.Proxy> | null = null;

/** Returns the proxy through which to reach a host; null unless DNS fails and an earlier answer is known. */
export async function fallbackProxyFor(host: string): Promise<Deno.Proxy | null> {
  if ((await PEER_ADDRESSES.fallbackFor(host)).length === 0) return null;
  relay ??= startRelay().catch((error) => {
    // Do not cache the failure: the next call tries again.
    relay = null;
    throw error;
  });
  return await relay;
}

/** Listens on loopback. The password keeps the machine's other processes out. */
async function startRelay(): Promise<Deno.Proxy> {
  const password = crypto.randomUUID();
  // The exact RFC 1929 login message to expect: version 1, then the user name and password with their lengths.
  const login = Buffer.from([1, USERNAME.length, ...Buffer.from(USERNAME), password.length, ...Buffer.from(password)]);
  const server = createServer({ noDelay: true }, async (client) => {
    client.on("error", () => client.destroy());
    // Any failure closes the connection, and the `fetch` that uses it reports that.
    await serve(client, login).catch(() => client.destroy());
    client.destroySoon();
  });
  server.maxConnections = MAX_CONNECTIONS;
  await once(server.listen(0, "127.0.0.1"), "listening");
  // If the listener fails later, the next call starts a new relay.
  server.unref().on("error", () => {
    relay = null;
    server.close();
  });
  const { port } = server.address() as AddressInfo;
  return { transport: "socks5", url: `socks5h://127.0.0.1:${port}`, basicAuth: { username: USERNAME, password } };
}

/** Performs the SOCKS5 handshake, and relays bytes until either side closes. */
async function serve(client: Socket, login: Buffer): Promise<void> {
  const closed = new AbortController();
  client.once("close", () => closed.abort());
  const signal = AbortSignal.any([closed.signal, AbortSignal.timeout(HANDSHAKE_TIMEOUT_MS)]);
  // The only client is Deno's, which writes each message in one piece and then waits for the reply.
  const receive = async (): Promise<Buffer> => (await once(client, "data", { signal }))[0];

  // The greeting lists authentication methods, but the relay supports only one.
  await receive();
  client.write(USE_PASSWORD);
  const offered = await receive();
  const isLoginValid = offered.length === login.length && timingSafeEqual(offered, login);
  if (!isLoginValid) return;
  client.write(AUTHENTICATED);
  const request = await receive();
  const host = request.subarray(HEADER_BYTES, -PORT_BYTES).toString();
  const port = request.readUInt16BE(request.length - PORT_BYTES);

  using peer = await connectTo({ host, port }, signal);
  peer.setNoDelay(true);
  const { readable, writable } = Duplex.toWeb(client);
  client.write(CONNECTED);
  await Promise.race([readable.pipeTo(peer.writable), peer.readable.pipeTo(writable)]);
}
