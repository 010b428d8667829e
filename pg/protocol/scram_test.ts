import { assert, assertEquals, assertMatch } from "@std/assert";
import { Buffer } from "node:buffer";
import { createHash, createHmac, pbkdf2Sync } from "node:crypto";
import {
  createScramVerifier,
  parseScramVerifier,
  recoverClientKey,
  scramMismatch,
  scramProofOf,
  serverFinalOf,
  serverFirstOf,
} from "./scram.ts";

const CLIENT_FIRST_BARE = "n=,r=rOprNGfwEbeRWgbNEkqO";

function hmac(key: Uint8Array, text: string): Uint8Array {
  return createHmac("sha256", key).update(text).digest();
}

/** Computes the client-final-message of RFC 5802 independently of the code under test. */
function clientFinal(password: string, serverFirst: string, nonce?: string): string {
  const [, r = "", s = "", i = ""] = /^r=(.*),s=(.*),i=(\d+)$/.exec(serverFirst) ?? [];
  const salted = pbkdf2Sync(password, Buffer.from(s, "base64"), Number(i), 32, "sha256");
  const clientKey = hmac(salted, "Client Key");
  const storedKey = createHash("sha256").update(clientKey).digest();
  const withoutProof = `c=biws,r=${nonce ?? r}`;
  const signature = hmac(storedKey, `${CLIENT_FIRST_BARE},${serverFirst},${withoutProof}`);
  const proof = clientKey.map((byte, at) => byte ^ (signature[at] ?? 0));
  return `${withoutProof},p=${Buffer.from(proof).toString("base64")}`;
}

const KEYS = parseScramVerifier(createScramVerifier("correct horse"));
const SERVER_FIRST = serverFirstOf(CLIENT_FIRST_BARE, KEYS.salt);

Deno.test("SCRAM admits a client that knows the password, and authenticates the server", () => {
  const finalMessage = clientFinal("correct horse", SERVER_FIRST);
  assertEquals(scramMismatch(SERVER_FIRST, finalMessage, "n,,"), null);

  const proof = scramProofOf(CLIENT_FIRST_BARE, SERVER_FIRST, finalMessage);
  assert(recoverClientKey(proof, KEYS));
  assertMatch(serverFinalOf(proof, KEYS), /^v=[A-Za-z0-9+/]{43}=$/);
});

Deno.test("SCRAM refuses a wrong password and a missing proof", () => {
  for (const finalMessage of [clientFinal("wrong", SERVER_FIRST), "c=biws,r=x", ""]) {
    assertEquals(recoverClientKey(scramProofOf(CLIENT_FIRST_BARE, SERVER_FIRST, finalMessage), KEYS), null);
  }
});

Deno.test("SCRAM refuses a final message with another nonce", () => {
  assertMatch(scramMismatch(SERVER_FIRST, clientFinal("correct horse", SERVER_FIRST, "other"), "n,,") ?? "", /nonce/);
});
