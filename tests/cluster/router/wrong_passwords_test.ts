// A standalone router is a proxy outside the cluster, which has the nodes verify its clients' passwords. The nodes
// limit the rate of wrong guesses, so that a stolen router token is of little use for brute force.
//
// The steps share a cluster, but each starts its own router with a new token.

import { assert, assertEquals, assertRejects } from "@std/assert";
import { numbersBetween } from "../../../base/mod.ts";
import { authorityFileOf, type PgCluster } from "../../kits/postgres/mod.ts";
import { testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

/** A node checks 10 guesses at once and delays each rejection by 0.5 s, so 20 a second. A timer may fire early. */
const MAX_GUESSES_PER_SECOND = 21;
/** Twice as many as a node checks at once. Their 100 guesses take about 5 seconds. */
const GUESSERS = 20;
const GUESSES_EACH = 5;
const FLOODING_CLIENTS = 40;
/** A well-formed SCRAM proof that matches no password: 32 zero bytes in base64. */
const WRONG_PROOF = { kind: "scram", authMessage: "", proof: "A".repeat(43) + "=" };

/** Sends wrong guesses to the API of node 1 as a router would, one after the other, on behalf of a client address. */
async function guessRepeatedly(
  cluster: PgCluster,
  { client, token, clientHost }: { client: Deno.HttpClient; token: string; clientHost: string },
): Promise<void> {
  for (let count = 0; count < GUESSES_EACH; count++) {
    const response = await fetch(`https://${cluster.node(1).agent.api}/v1/routers/ask`, {
      client,
      method: "POST",
      headers: { authorization: `Bearer ${token}` },
      body: JSON.stringify({ kind: "verifier", member: 1, user: "app", clientHost, proof: WRONG_PROOF }),
    });
    // A right guess would be answered with the role's verifier.
    assertEquals(await response.json(), { answer: "" });
  }
}

async function limitsGuesses(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "stolen");
  using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authorityFileOf(cluster.node(1).agent))] });
  // Claiming a different address for each guesser must not raise the limit.
  const addresses = Array.from(numbersBetween(0, GUESSERS), (number) => `192.0.2.${number}`);

  const startMs = performance.now();
  await Promise.all(
    addresses.map((clientHost) => guessRepeatedly(cluster, { client, token: router.token, clientHost })),
  );
  const seconds = (performance.now() - startMs) / 1000;

  const guessesPerSecond = GUESSERS * GUESSES_EACH / seconds;
  assert(guessesPerSecond <= MAX_GUESSES_PER_SECOND, `${guessesPerSecond} guesses were answered per second`);
}

/** Has many clients try a wrong password until the result is disposed of. Resolves when each has failed once. */
async function startFlood(port: number): Promise<AsyncDisposable> {
  const failLogin = (): Promise<unknown> =>
    assertRejects(() => openTestSession(port, { ...OVER_TLS, password: "wrong" }));
  let isFlooding = true;
  const firstAttempts = Array.from({ length: FLOODING_CLIENTS }, failLogin);
  const clients = firstAttempts.map(async (firstAttempt) => {
    await firstAttempt;
    while (isFlooding) await failLogin();
  });

  await using flood = new AsyncDisposableStack();
  flood.defer(async () => {
    isFlooding = false;
    await Promise.all(clients);
  });
  await Promise.all(firstAttempts);
  return flood.move();
}

async function admitsClientDuringFlood(cluster: PgCluster): Promise<void> {
  // A new router has no verifier in its cache, so the right password must pass the limit too.
  await using router = await startStandaloneRouter(cluster, "flooded");
  await using _flood = await startFlood(router.readWrite);

  // Like the flood, this logs in as `app` from 127.0.0.1, but with the right password.
  await using session = await openTestSession(router.readWrite, OVER_TLS);

  assertEquals(await session.value("select current_user"), "app");
}

testOnCluster("wrong passwords through a standalone router", {}, [
  ["are answered 20 times per second at most", limitsGuesses],
  ["do not lock out a legitimate client with the same address and role", admitsClientDuringFlood],
]);
