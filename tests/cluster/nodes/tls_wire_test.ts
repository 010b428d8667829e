/**
 * Tests calls and downloads between two Raft transports, with matching and mismatched TLS settings.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { formatHostPort, PEER_ADDRESSES, systemClock } from "../../../base/mod.ts";
import { createHttpTransport, HandshakeRefusedError, type HttpTransport } from "../../../raft/transport/mod.ts";
import { openTlsStore, type TlsStore } from "../../../server/platform/tls/store.ts";
import { createPeerDialer } from "../../../server/platform/peers/dialer.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { type Authority, makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { until } from "../../kits/nodes/mod.ts";

const HOST = "127.0.0.1";
const FEED_BYTES = 8 << 20;
const CALL_TIMEOUT_MS = 5000;

/** A transport, with the reasons for the refused handshakes that it has reported. */
interface Peer {
  readonly id: number;
  readonly transport: HttpTransport;
  readonly refusals: string[];
}

interface PeerOptions {
  /** The CA that issues the peer's certificate, or null for plaintext. */
  readonly authority: Authority | null;
}

/** Serves the download "large": chunks of 64 kB, each filled with its own index. */
function feedOf(name: string): ReadableStream<Uint8Array<ArrayBuffer>> | null {
  if (name !== "large") return null;
  let sentBytes = 0;
  return new ReadableStream({
    pull(controller): void {
      if (sentBytes >= FEED_BYTES) return controller.close();
      controller.enqueue(new Uint8Array(65_536).fill(sentBytes >> 16));
      sentBytes += 65_536;
    },
  });
}

async function openStore(authority: Authority, id: number): Promise<TlsStore> {
  const files = await authority.issue(`node${id}`, { names: `IP:${HOST},DNS:node${id}.invalid` });
  return await openTlsStore({
    files: { section: "raft", ...files, ca: authority.ca },
    use: { name: { host: HOST, setting: "raft.advertise" }, isClientCertificate: true },
    requiresClientCertificate: true,
  });
}

/** Runs a function with two peers that know each other's address. */
async function withPeers(
  options: readonly [PeerOptions, PeerOptions],
  run: (first: Peer, second: Peer) => Promise<void>,
): Promise<void> {
  const peers: Peer[] = [];
  const stores: TlsStore[] = [];
  const ports = allocatePorts(2);
  try {
    for (const [index, { authority }] of options.entries()) {
      const id = index + 1;
      const tls = authority === null ? null : await openStore(authority, id);
      if (tls) stores.push(tls);
      const refusals: string[] = [];
      const transport = createHttpTransport({
        nodeId: id,
        incarnation: id,
        clusterId: "cluster",
        secret: new TextEncoder().encode("a secret of some length"),
        listen: { host: HOST, port: ports[index] ?? 0 },
        names: [`node${id}.invalid`],
        wire: createPeerDialer({
          clock: systemClock(),
          tls,
          onTlsFailure: () => {},
          onListening: () => {},
        }),
        onRefused: (_peer, reason) => refusals.push(reason),
        onCall: (_name, body) => Promise.resolve(new Uint8Array(body)),
        onDownload: (name) => Promise.resolve(feedOf(name)),
      });
      await transport.start({ message: () => {}, gone: () => {}, present: () => {} });
      peers.push({ id, transport, refusals });
    }

    const [first, second] = peers;
    assert(first && second);
    first.transport.setPeers(new Map([[2, addressOf(second)]]));
    second.transport.setPeers(new Map([[1, addressOf(first)]]));
    await run(first, second);
  } finally {
    for (const { transport } of peers) await transport.stop();
    for (const store of stores) await store.stop();
  }
}

function addressOf({ transport }: Peer): string {
  const address = transport.address();
  assert(address);
  return formatHostPort(address);
}

function isConnected({ transport }: Peer): boolean {
  return [...transport.stats().values()].some((peer) => peer.receivingSinceMs !== null && peer.sending);
}

async function assertCallsBothWays(first: Peer, second: Peer): Promise<void> {
  await until(() => (isConnected(first) && isConnected(second)) || null, { what: "both streams are open" });

  const limit = { timeoutMs: CALL_TIMEOUT_MS };
  const payload = new Uint8Array([1, 2, 3]);
  for (const [from, to] of [[first, second], [second, first]] as const) {
    const callee = { id: null, address: addressOf(to) };
    const answer = await from.transport.call(callee, "echo", payload, limit);
    assertEquals([...answer], [1, 2, 3]);
  }
}

Deno.test("peers exchange messages and a whole download over TLS", () =>
  withCertificates(async (directory) => {
    const ours = await makeAuthority(directory);
    await withPeers([{ authority: ours }, { authority: ours }], async (first, second) => {
      await assertCallsBothWays(first, second);

      let bytes = 0;
      const feed = first.transport.download({ id: second.id, address: addressOf(second) }, "large", {
        idleTimeoutMs: CALL_TIMEOUT_MS,
      });
      for await (const chunk of feed) {
        assertEquals(chunk[0], bytes >> 16);
        bytes += chunk.length;
      }
      assertEquals(bytes, FEED_BYTES);
    });
  }));

const UNTRUSTED_PEERS: [what: string, optionsOf: (theirs: Authority) => PeerOptions][] = [
  ["another CA", (theirs) => ({ authority: theirs })],
  ["no TLS", () => ({ authority: null })],
];

Deno.test("a call without TLS fails with a hint that the port expects TLS", () =>
  withCertificates(async (directory) => {
    const peers = [{ authority: null }, { authority: await makeAuthority(directory, "ours") }] as const;

    await withPeers(peers, async (first, second) => {
      await assertRejects(
        () =>
          first.transport.call({ id: 2, address: addressOf(second) }, "echo", new Uint8Array(), {
            timeoutMs: CALL_TIMEOUT_MS,
          }),
        HandshakeRefusedError,
        "that port expects TLS",
      );
    });
  }));

for (const [what, optionsOf] of UNTRUSTED_PEERS) {
  Deno.test(`a peer with ${what} is reported as untrusted once, and never connected`, () =>
    withCertificates(async (directory) => {
      const ours = await makeAuthority(directory, "ours");
      const theirs = await makeAuthority(directory, "theirs");
      const peers = [{ authority: ours }, optionsOf(theirs)] as const;
      await withPeers(peers, async (first, second) => {
        await until(() => first.refusals.length > 0 || null, { what: "the refusal is reported" });

        const error = await assertRejects(
          () =>
            first.transport.call({ id: 2, address: addressOf(second) }, "echo", new Uint8Array(), {
              timeoutMs: CALL_TIMEOUT_MS,
            }),
          HandshakeRefusedError,
        );
        assertEquals(error.reason, "untrusted");
        assertEquals(first.refusals, ["untrusted"]);
        assert(!isConnected(first) && !isConnected(second));
      });
    }));
}

/** Pretends that every name has resolved to the loopback address, and that DNS has failed since. */
function failDns(): Disposable {
  const { fallbackFor } = PEER_ADDRESSES;
  PEER_ADDRESSES.fallbackFor = (host) => Promise.resolve(host === HOST ? [] : ["127.0.0.2", HOST]);
  return { [Symbol.dispose]: () => void (PEER_ADDRESSES.fallbackFor = fallbackFor) };
}

for (const tls of ["off", "required"]) {
  Deno.test({
    name: `while DNS fails, a peer is reached at its last address with the same certificate checks: TLS ${tls}`,
    // The relay listens until the process exits.
    sanitizeOps: false,
    sanitizeResources: false,
  }, () =>
    withCertificates(async (directory) => {
      using _outage = failDns();
      const authority = tls === "off" ? null : await makeAuthority(directory);
      await withPeers([{ authority }, { authority }], async (first, second) => {
        const download = async (name: string): Promise<number> => {
          const peer = { id: second.id, address: addressOf(second).replace(HOST, name) };
          const feed = first.transport.download(peer, "large", { idleTimeoutMs: CALL_TIMEOUT_MS });
          let bytes = 0;
          for await (const chunk of feed) bytes += chunk.length;
          return bytes;
        };

        assertEquals(await download("node2.invalid"), FEED_BYTES);

        // Node 2's certificate does not name node 1, so the fallback must still fail the host name check.
        if (tls !== "required") return;
        const error = await assertRejects(() => download("node1.invalid"), HandshakeRefusedError);
        assertEquals(error.reason, "untrusted");
      });
    }));
}
