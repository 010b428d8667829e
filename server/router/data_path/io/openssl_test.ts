// Tests the router's OpenSSL binding with real handshakes over loopback sockets.
import { assert, assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { present, writeAll } from "../../../../base/mod.ts";
import { bytesOfRawText, type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import { makeAuthority, withCertificates } from "../../../../tests/kits/certificates/mod.ts";
import { TlsRecords } from "../../../../tests/kits/certificates/tls_client.ts";
import { waitFor } from "../../../../tests/kits/base/wait.ts";
import { Libc, WOULD_BLOCK } from "./libc.ts";
import { POLL_EVENT, Poller, type Socket } from "./sockets.ts";

const HOST = "127.0.0.1";
const TIMEOUT_MS = 10_000;

/** OpenSSL is never unloaded, which the resource sanitizer would report. */
function test(name: string, fn: () => Promise<void>): void {
  Deno.test({ name, fn, sanitizeResources: false });
}

/** Connects the router's two TLS roles to each other, each with its `ssl_groups`. Returns the ClientHello. */
function handshake(groups: { client?: string; server?: string }): Promise<RawText> {
  return withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const files = { ...await authority.issue("router", { names: `IP:${HOST}` }), ca: authority.ca };
    using stack = new DisposableStack();
    const libc = stack.adopt(new Libc(), (resource) => resource.close());
    const openPoller = (list: string | undefined): Poller => {
      const poller = stack.adopt(new Poller(libc), (resource) => resource.close());
      poller.openssl.configure(files, list ? { ssl_groups: list } : {});
      return poller;
    };
    const closeLater = (socket: Socket): Socket => stack.adopt(socket, () => socket.poller.remove(socket));

    const poller = openPoller(groups.server);
    let events = 0;
    const count = (): void => void events++;
    const awaitEvent = (): void => {
      const deadlineMs = libc.nowMs() + TIMEOUT_MS;
      for (events = 0; events === 0; poller.wait(TIMEOUT_MS, () => {})) assert(libc.nowMs() < deadlineMs, "no event");
    };

    const listener = closeLater(poller.add(poller.tcp.listen({ host: HOST, port: 0 }), POLL_EVENT.readable, count));
    const address = present(poller.tcp.localAddress(listener.fd), "its address");
    const client = closeLater(present(openPoller(groups.client).connect(address, () => {}), "a socket"));
    awaitEvent();
    const accepted = poller.tcp.accept(listener.fd);
    assert(typeof accepted === "object");
    const server = closeLater(poller.add(accepted.fd, POLL_EVENT.readable, count));

    const connecting = client.connectTls(HOST);
    connecting.next();
    awaitEvent();
    const clientHello = rawTextOf(poller.buffer, 0, server.receive());
    const accepting = server.acceptTls(bytesOfRawText(clientHello));
    while (!accepting.next().done) connecting.next();
    return clientHello;
  });
}

test("the router's first key share is prime256v1, which every PostgreSQL accepts by default", async () => {
  // Group 23, with an uncompressed point of 65 bytes.
  assertStringIncludes(await handshake({}), "\x00\x17\x00\x41\x04");
});

test("the router connects to a server that requires another curve", async () => {
  await handshake({ server: "secp384r1" });
});

test("without ssl_groups the router accepts the same curves as PostgreSQL", async () => {
  for (const client of ["X25519", "prime256v1"]) await handshake({ client });
  await assertRejects(() => handshake({ client: "secp384r1" }), Error, "TLS error");
});

/** Runs a test with the two ends of a TCP connection. The router's end has certificates, but no TLS yet. */
function withConnection(run: (conn: Deno.Conn, server: Socket) => Promise<void>): Promise<void> {
  return withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    using stack = new DisposableStack();
    const libc = stack.adopt(new Libc(), (resource) => resource.close());
    const poller = stack.adopt(new Poller(libc), (resource) => resource.close());
    poller.openssl.configure({ ...await authority.issue("router"), ca: authority.ca }, {});
    const watch = (fd: number): Socket =>
      stack.adopt(poller.add(fd, 0, () => {}), (resource) => poller.remove(resource));
    const listener = watch(poller.tcp.listen({ host: HOST, port: 0 }));
    const { port } = present(poller.tcp.localAddress(listener.fd), "its address");
    using conn = await Deno.connect({ hostname: HOST, port });
    conn.setNoDelay(true);
    const accepted = poller.tcp.accept(listener.fd);
    assert(typeof accepted === "object");
    await run(conn, watch(accepted.fd));
  });
}

test("a read returns after each KeyUpdate, so that a stream of them cannot block the thread", () =>
  withConnection(async (conn, server) => {
    using client = new TlsRecords();
    const connecting = client.handshake(conn);
    const accepting = server.acceptTls(new Uint8Array());
    await waitFor("the handshake is complete", () => accepting.next().done === true);
    await connecting;

    const count = 10;
    await writeAll(conn, Uint8Array.of(...client.keyUpdates(count), ...client.data("a")));
    for (let read = 0; read < count; read++) assertEquals(server.receive(), WOULD_BLOCK);
    await waitFor("the data follows", () => server.receive() === 1);
  }));

test("a handshake step returns before it has read a ClientHello that comes in thousands of records", () =>
  withConnection(async (conn, server) => {
    // Each handshake record carries a single byte.
    const records = bytesOfRawText("\x16\x03\x01\x00\x01a".repeat(4000));
    await writeAll(conn, records);

    // The first record announces a message of 128 KB.
    const accepting = server.acceptTls(bytesOfRawText("\x16\x03\x01\x00\x06\x01\x02\x00\x00\x03\x03"));
    accepting.next();
    const tls = present(server.tls, "its TLS");
    assert(tls.bytesReceived() < records.length / 10);

    await waitFor("later steps read the rest", () => !accepting.next().done && tls.bytesReceived() === records.length);
  }));
