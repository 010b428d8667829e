// Tests the server's side of SCRAM-SHA-256 (RFC 5802), with the RFC's names for the messages.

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

const PASSWORD = "correct horse";

/** An empty user name, as PostgreSQL's clients send it, and an arbitrary nonce. */
const CLIENT_FIRST_BARE = "n=,r=rOprNGfwEbeRWgbNEkqO";

/** The GS2 header of a client without channel binding. In Base64 it is "biws". */
const GS2_HEADER = "n,,";

const KEYS = parseScramVerifier(createScramVerifier(PASSWORD));
const SERVER_FIRST = serverFirstOf(CLIENT_FIRST_BARE, KEYS.salt);

Deno.test("scramMismatch() accepts a final message that repeats the server's nonce", () => {
  const finalMessage = clientFinal({ password: PASSWORD });

  assertEquals(scramMismatch(SERVER_FIRST, finalMessage, GS2_HEADER), null);
});

Deno.test("scramMismatch() refuses a final message with another nonce", () => {
  const finalMessage = clientFinal({ password: PASSWORD, nonce: "other" });

  assertMatch(scramMismatch(SERVER_FIRST, finalMessage, GS2_HEADER) ?? "", /nonce/);
});

Deno.test("recoverClientKey() returns a key for the right password", () => {
  const proof = scramProofOf(CLIENT_FIRST_BARE, SERVER_FIRST, clientFinal({ password: PASSWORD }));

  assert(recoverClientKey(proof, KEYS));
});

Deno.test("recoverClientKey() returns null for a wrong password", () => {
  const proof = scramProofOf(CLIENT_FIRST_BARE, SERVER_FIRST, clientFinal({ password: "wrong" }));

  assertEquals(recoverClientKey(proof, KEYS), null);
});

Deno.test("recoverClientKey() returns null for a final message without a proof", () => {
  assertEquals(recoverClientKey(scramProofOf(CLIENT_FIRST_BARE, SERVER_FIRST, "c=biws,r=x"), KEYS), null);
  assertEquals(recoverClientKey(scramProofOf(CLIENT_FIRST_BARE, SERVER_FIRST, ""), KEYS), null);
});

Deno.test("serverFinalOf() writes a signature of 32 bytes in Base64", () => {
  const proof = scramProofOf(CLIENT_FIRST_BARE, SERVER_FIRST, clientFinal({ password: PASSWORD }));

  // 32 bytes take 43 characters and one of padding.
  assertMatch(serverFinalOf(proof, KEYS), /^v=[A-Za-z0-9+/]{43}=$/);
});

/** Computes the client-final-message independently of the code under test. By default it repeats the server's nonce. */
function clientFinal({ password, nonce }: { password: string; nonce?: string }): string {
  const [, serverNonce = "", salt = "", iterations = ""] = /^r=(.*),s=(.*),i=(\d+)$/.exec(SERVER_FIRST) ?? [];
  const salted = pbkdf2Sync(password, Buffer.from(salt, "base64"), Number(iterations), 32, "sha256");
  const clientKey = hmac(salted, "Client Key");
  const storedKey = createHash("sha256").update(clientKey).digest();
  const withoutProof = `c=biws,r=${nonce ?? serverNonce}`;
  const signature = hmac(storedKey, `${CLIENT_FIRST_BARE},${SERVER_FIRST},${withoutProof}`);
  const proof = clientKey.map((byte, at) => byte ^ (signature[at] ?? 0));
  return `${withoutProof},p=${Buffer.from(proof).toString("base64")}`;
}

function hmac(key: Uint8Array, text: string): Uint8Array {
  return createHmac("sha256", key).update(text).digest();
}
