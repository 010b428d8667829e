// Tests the single-use token with which a new node joins a cluster. It names a member's address, pins that member's TLS
// key, and has a key for the messages of the join, which is derived from the cluster secret and the token's ID.

import { assertEquals, assertNotMatch, assertRejects, assertStringIncludes } from "@std/assert";
import type { X509Certificate } from "node:crypto";
import { freePort } from "../../../tests/kits/base/ports.ts";
import { applyTo } from "../../../tests/kits/server/node_kit.ts";
import { STATE_PARTS } from "../../node.ts";
import { NodeMachine } from "../../platform/state/machine.ts";
import { generateCa, generateTlsKey, issueNodeCertificate } from "./certificates.ts";
import { redeemJoinToken } from "../local/join_client.ts";
import {
  createJoinToken,
  decryptJoinMessage,
  encryptJoinMessage,
  type JoinToken,
  joinTokenExpiryMs,
  joinTokenKey,
  parseJoinToken,
  pinOf,
} from "./join_token.ts";
import { USED_JOIN_TOKENS } from "./join_token_state.ts";

const SECRET = "secret";
/** Arbitrary: only the member that admits a node checks the expiry. */
const EXPIRES_AT_MS = 1234;
const authority = generateCa();
const memberKey = generateTlsKey();

function certificateOf(key: string): X509Certificate {
  return issueNodeCertificate(authority, { name: "n", hosts: ["127.0.0.1"], key }, Date.now());
}

/** A join token for the member at this address. It pins `memberKey`. */
function tokenFor(address: { host: string; port: number }): JoinToken {
  const pin = pinOf(certificateOf(memberKey).raw);
  return parseJoinToken(createJoinToken({ secret: SECRET, pin, address, expiresAtMs: EXPIRES_AT_MS }));
}

const TOKEN = tokenFor({ host: "fd00::1", port: 8008 });
const MESSAGE = { a: 1 };
const ENCRYPTED = encryptJoinMessage(TOKEN.key, MESSAGE);

Deno.test("a join token preserves an IPv6 address", () => {
  const token = tokenFor({ host: "fd00::1", port: 8008 });

  assertEquals(token.address.host, "fd00::1");
});

Deno.test("a join token's ID encodes its expiry", () => {
  assertEquals(joinTokenExpiryMs(TOKEN.id), EXPIRES_AT_MS);
});

Deno.test("a join message decrypts with the cluster secret and its token's ID", () => {
  assertEquals(decryptJoinMessage(joinTokenKey(SECRET, TOKEN.id), ENCRYPTED), MESSAGE);
});

Deno.test("a join message does not decrypt with another secret", () => {
  assertEquals(decryptJoinMessage(joinTokenKey("other", TOKEN.id), ENCRYPTED), null);
});

Deno.test("a join message does not decrypt if the expiry in its token's ID is forged", () => {
  // The ID begins with the expiry in hexadecimal, so this moves it into the far future.
  const forgedId = `f${TOKEN.id.slice(1)}`;

  assertEquals(decryptJoinMessage(joinTokenKey(SECRET, forgedId), ENCRYPTED), null);
});

Deno.test("a join message does not decrypt if a bit of any byte is flipped", () => {
  const bytes = Uint8Array.fromBase64(ENCRYPTED, { alphabet: "base64url" });

  for (const position of bytes.keys()) {
    const changed = bytes.map((byte, index) => index === position ? byte ^ 1 : byte);

    assertEquals(decryptJoinMessage(TOKEN.key, changed.toBase64()), null);
  }
});

interface FakeMember extends AsyncDisposable {
  /** A token that leads to this server, and pins `memberKey`. */
  readonly token: JoinToken;
  readonly requestedUrls: string[];
}

/** Starts an HTTPS server with a valid certificate for `key`. It does not know the cluster secret. */
function startFakeMember(key: string, respond: (url: URL) => Response): FakeMember {
  const host = "127.0.0.1";
  const port = freePort();
  const cert = certificateOf(key).toString();
  const requestedUrls: string[] = [];
  const server = Deno.serve({ hostname: host, port, cert, key, onListen: () => {} }, ({ url }) => {
    requestedUrls.push(url);
    return respond(new URL(url));
  });
  return { token: tokenFor({ host, port }), requestedUrls, [Symbol.asyncDispose]: () => server.shutdown() };
}

/** Returns the encrypted request as the response, which is the best that an impostor can do. */
const echo = (url: URL): Response => Response.json({ message: url.searchParams.get("message") });

const JOIN_REQUEST = { raftAddress: "private-host:1" };

// `redeemJoinToken()` calls its last argument before each retry.
const retryAtOnce = (): Promise<void> => Promise.resolve();
const failInsteadOfRetry = (reason: string): Promise<void> => Promise.reject(new Error(`Would retry: ${reason}`));

Deno.test("a joining node sends no request to a server without the pinned key", async () => {
  await using impostor = startFakeMember(generateTlsKey(), echo);

  const joining = redeemJoinToken(impostor.token, JOIN_REQUEST, retryAtOnce);

  await assertRejects(() => joining, Error, "nothing was sent");
  assertEquals(impostor.requestedUrls, []);
});

Deno.test("a joining node reveals nothing to a server with the pinned key but without the secret", async () => {
  await using impostor = startFakeMember(memberKey, echo);

  const joining = redeemJoinToken(impostor.token, JOIN_REQUEST, retryAtOnce);

  await assertRejects(() => joining, Error, "Could not authenticate the response");
  assertEquals(impostor.requestedUrls.length, 1);
  assertNotMatch(impostor.requestedUrls.join(), /private-host/);
});

Deno.test("a joining node retries if the response is incomplete", async () => {
  await using member = startFakeMember(memberKey, () => new Response("{"));

  const joining = redeemJoinToken(member.token, JOIN_REQUEST, failInsteadOfRetry);

  const { message } = await assertRejects(() => joining, Error, "Would retry");
  assertStringIncludes(message, "The response to the join request is incomplete");
});

Deno.test("a joining node retries if the response is too large", async () => {
  // The limit is 1 MiB.
  await using member = startFakeMember(memberKey, () => new Response("{".repeat(10_000_000)));

  const joining = redeemJoinToken(member.token, JOIN_REQUEST, failInsteadOfRetry);

  const { message } = await assertRejects(() => joining, Error, "Would retry");
  assertStringIncludes(message, "The response to the join request is too large");
});

/** One attempt of a node to join. The node keeps the attempt's ID when it repeats its request. */
const FIRST_USE = { tokenId: "a", attempt: "x", takenIds: [1, 3] };

/** Records a use of a token in the replicated state, and returns the verdict. `takenIds` are the members' IDs. */
function redeem(machine: NodeMachine, use: typeof FIRST_USE): unknown {
  return applyTo(machine, USED_JOIN_TOKENS, { ...use, replaces: null });
}

/** The state after `FIRST_USE` has admitted node 2: the original, and a copy from a snapshot. */
function statesAfterFirstUse(): NodeMachine[] {
  const original = new NodeMachine(STATE_PARTS);
  redeem(original, FIRST_USE);

  const restored = new NodeMachine(STATE_PARTS);
  const index = original.getLastAppliedIndex();
  const restoring = restored.restoreFromSnapshot(index);
  for (const piece of original.createSnapshot(index)) restoring.piece(piece);
  restoring.done();
  return [original, restored];
}

Deno.test("an unused join token admits a node with the lowest free ID", () => {
  assertEquals(redeem(new NodeMachine(STATE_PARTS), FIRST_USE), { kind: "admitted", nodeId: 2 });
});

Deno.test("a used join token admits only the attempt that used it", () => {
  for (const machine of statesAfterFirstUse()) {
    assertEquals(redeem(machine, { ...FIRST_USE, attempt: "y" }), { kind: "used", nodeId: 2 });
    assertEquals(redeem(machine, FIRST_USE), { kind: "admitted", nodeId: 2 });
  }
});

Deno.test("a second join token does not hand out the ID of the first", () => {
  for (const machine of statesAfterFirstUse()) {
    // 1 and 3 are members, and 2 is reserved by the first token.
    assertEquals(redeem(machine, { tokenId: "b", attempt: "y", takenIds: [1, 3] }), { kind: "admitted", nodeId: 4 });
  }
});
