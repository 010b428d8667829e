import { assert, assertEquals, assertRejects } from "@std/assert";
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

const authority = generateCa();
const memberKey = generateTlsKey();

function certificateOf(key: string): X509Certificate {
  return issueNodeCertificate(authority, { name: "n", hosts: ["127.0.0.1"], key }, Date.now());
}

/** A join token for the member at this address. It pins `memberKey`. */
function tokenFor(host: string, port: number): JoinToken {
  return parseJoinToken(
    createJoinToken({
      secret: "secret",
      pin: pinOf(certificateOf(memberKey).raw),
      address: { host, port },
      expiresAtMs: 1234,
    }),
  );
}

Deno.test("a join message decrypts only if it is unchanged, and only with its token's secret and expiry", () => {
  const { id, key, address } = tokenFor("fd00::1", 8008);
  assertEquals([address.host, joinTokenExpiryMs(id)], ["fd00::1", 1234]);

  const text = encryptJoinMessage(key, { a: 1 });
  assertEquals(decryptJoinMessage(joinTokenKey("secret", id), text), { a: 1 });
  assertEquals(decryptJoinMessage(joinTokenKey("other", id), text), null);
  // The ID encodes the expiry, so a changed ID gives another key.
  assertEquals(decryptJoinMessage(joinTokenKey("secret", `f${id.slice(1)}`), text), null);

  // Flipping a bit in any byte is detected.
  const bytes = Uint8Array.fromBase64(text, { alphabet: "base64url" });
  for (const position of bytes.keys()) {
    const changed = bytes.map((byte, index) => index === position ? byte ^ 1 : byte);
    assertEquals(decryptJoinMessage(key, changed.toBase64()), null);
  }
});

for (
  const [behavior, key, requests, error] of [
    [
      "sends no request to a server that has a valid certificate but not the pinned key",
      generateTlsKey(),
      0,
      "nothing was sent",
    ],
    [
      "rejects a server that has the pinned key but not the token's secret",
      memberKey,
      1,
      "Could not authenticate the response",
    ],
  ] as const
) {
  Deno.test(`a joining node ${behavior}`, async () => {
    const [hostname, port] = ["127.0.0.1", freePort()];
    const cert = certificateOf(key).toString();
    const requestedUrls: string[] = [];
    // The impostor echoes the encrypted request as its response.
    await using _server = Deno.serve({ hostname, port, cert, key, onListen: () => {} }, ({ url }) => {
      requestedUrls.push(url);
      return Response.json({ message: new URL(url).searchParams.get("message") });
    });

    await assertRejects(
      () => redeemJoinToken(tokenFor(hostname, port), { raftAddress: "private-host:1" }, () => Promise.resolve()),
      Error,
      error,
    );

    assertEquals(requestedUrls.length, requests);
    assert(!requestedUrls.join().includes("private-host"));
  });
}

for (
  const [flaw, bytes, why] of [
    ["incomplete", 1, "The response to the join request is incomplete"],
    ["too large", 10_000_000, "The response to the join request is too large"],
  ] as const
) {
  Deno.test(`a joining node retries if the response is ${flaw}`, async () => {
    const [hostname, port] = ["127.0.0.1", freePort()];
    const cert = certificateOf(memberKey).toString();
    await using _server = Deno.serve(
      { hostname, port, cert, key: memberKey, onListen: () => {} },
      () => new Response("{".repeat(bytes)),
    );

    // The last argument is called before each retry. Here it ends the loop with the reason.
    await assertRejects(
      () =>
        redeemJoinToken(tokenFor(hostname, port), { raftAddress: "a:1" }, (text) => Promise.reject(new Error(text))),
      Error,
      why,
    );
  });
}

/** Records a use of the token in the replicated state. The node IDs 1 and 3 are taken. */
function redeem(machine: NodeMachine, tokenId: string, attempt: string): unknown {
  return applyTo(machine, USED_JOIN_TOKENS, { tokenId, attempt, replaces: null, takenIds: [1, 3] });
}

Deno.test("a join token admits only one attempt, which may be repeated, also after a snapshot is restored", () => {
  const [original, restored] = [new NodeMachine(STATE_PARTS), new NodeMachine(STATE_PARTS)];
  assertEquals(redeem(original, "a", "x"), { kind: "admitted", nodeId: 2 });

  const restore = restored.restoreFromSnapshot(1);
  for (const piece of original.createSnapshot(1)) restore.piece(piece);
  restore.done();

  for (const machine of [original, restored]) {
    assertEquals(redeem(machine, "a", "y"), { kind: "used", nodeId: 2 });
    assertEquals(redeem(machine, "a", "x"), { kind: "admitted", nodeId: 2 });
    assertEquals(redeem(machine, "b", "y"), { kind: "admitted", nodeId: 4 });
  }
});
