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

Deno.test("a join message opens only unchanged, with the secret and the expiry of its token", () => {
  const { id, key, address } = tokenFor("fd00::1", 8008);
  assertEquals([address.host, joinTokenExpiryMs(id)], ["fd00::1", 1234]);
  const text = encryptJoinMessage(key, { a: 1 });
  assertEquals(decryptJoinMessage(joinTokenKey("secret", id), text), { a: 1 });
  assertEquals(decryptJoinMessage(joinTokenKey("other", id), text), null);
  assertEquals(decryptJoinMessage(joinTokenKey("secret", `f${id.slice(1)}`), text), null);
  const bytes = Uint8Array.fromBase64(text, { alphabet: "base64url" });
  for (const at of bytes.keys()) {
    const changed = bytes.map((byte, index) => index === at ? byte ^ 1 : byte);
    assertEquals(decryptJoinMessage(key, changed.toBase64()), null);
  }
});

for (
  const [who, key, requests, error] of [
    ["a holder of the authority's key gets no request", generateTlsKey(), 0, "nothing was sent"],
    ["a holder of the member's key cannot pose as it", memberKey, 1, "Could not authenticate the response"],
  ] as const
) {
  Deno.test(`between a new node and its cluster, ${who}`, async () => {
    const [hostname, port] = ["127.0.0.1", freePort()];
    const cert = certificateOf(key).toString();
    const seen: string[] = [];
    await using _server = Deno.serve({ hostname, port, cert, key, onListen: () => {} }, ({ url }) => {
      seen.push(url);
      return Response.json({ message: new URL(url).searchParams.get("message") });
    });
    await assertRejects(
      () => redeemJoinToken(tokenFor(hostname, port), { raftAddress: "private-host:1" }, () => Promise.resolve()),
      Error,
      error,
    );
    assertEquals(seen.length, requests);
    assert(!seen.join().includes("private-host"));
  });
}

for (
  const [flaw, bytes, why] of [
    ["incomplete", 1, "The response to the join request is incomplete"],
    ["too large", 10_000_000, "The response to the join request is too large"],
  ] as const
) {
  Deno.test(`a new node waits and tries again when the response is ${flaw}`, async () => {
    const [hostname, port] = ["127.0.0.1", freePort()];
    const cert = certificateOf(memberKey).toString();
    await using _server = Deno.serve(
      { hostname, port, cert, key: memberKey, onListen: () => {} },
      () => new Response("{".repeat(bytes)),
    );
    await assertRejects(
      () =>
        redeemJoinToken(tokenFor(hostname, port), { raftAddress: "a:1" }, (text) => Promise.reject(new Error(text))),
      Error,
      why,
    );
  });
}

function use(machine: NodeMachine, tokenId: string, attempt: string): unknown {
  return applyTo(machine, USED_JOIN_TOKENS, { tokenId, attempt, replaces: null, takenIds: [1, 3] });
}

Deno.test("a join token admits one attempt with an ID of its own, also after a snapshot", () => {
  const [first, restored] = [new NodeMachine(STATE_PARTS), new NodeMachine(STATE_PARTS)];
  assertEquals(use(first, "a", "x"), { kind: "admitted", nodeId: 2 });
  const restore = restored.restoreFromSnapshot(1);
  for (const piece of first.createSnapshot(1)) restore.piece(piece);
  restore.done();
  for (const machine of [first, restored]) {
    assertEquals(use(machine, "a", "y"), { kind: "used", nodeId: 2 });
    assertEquals(use(machine, "a", "x"), { kind: "admitted", nodeId: 2 });
    assertEquals(use(machine, "b", "y"), { kind: "admitted", nodeId: 4 });
  }
});
