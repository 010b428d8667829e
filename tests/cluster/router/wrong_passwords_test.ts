// A standalone router has the nodes verify its clients' passwords. The nodes limit the rate of wrong guesses, so that a
// stolen router token is of little use for brute force.

import { assert, assertEquals, assertRejects } from "@std/assert";
import { authorityFileOf, type PgCluster } from "../../kits/postgres/mod.ts";
import { testOnCluster } from "../../kits/postgres/scenario_kit.ts";
import { openTestSession, OVER_TLS } from "../../kits/postgres/session_kit.ts";
import { startStandaloneRouter } from "../../kits/postgres/standalone_router.ts";

const CONNECTIONS = 20;
const GUESSES_PER_CONNECTION = 5;
/** The limit is 20, and a timer may fire slightly early. */
const MAX_GUESSES_PER_SECOND = 21;

async function limitsGuesses(cluster: PgCluster): Promise<void> {
  await using router = await startStandaloneRouter(cluster, "stolen");
  const { agent } = cluster.node(1);
  using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authorityFileOf(agent))] });

  // A well-formed SCRAM proof that matches no password: 32 zero bytes in base64.
  const proof = { kind: "scram", authMessage: "", proof: "A".repeat(43) + "=" };
  const guessRepeatedly = async (_: unknown, index: number): Promise<void> => {
    for (let count = 0; count < GUESSES_PER_CONNECTION; count++) {
      const response = await fetch(`https://${agent.api}/v1/routers/ask`, {
        client,
        method: "POST",
        headers: { authorization: `Bearer ${router.token}` },
        body: JSON.stringify({ kind: "verifier", member: 1, user: "app", clientHost: `192.0.2.${index}`, proof }),
      });
      assertEquals(await response.json(), { answer: "" });
    }
  };

  const startMs = performance.now();
  await Promise.all(Array.from({ length: CONNECTIONS }, guessRepeatedly));
  const perSecond = 1000 * CONNECTIONS * GUESSES_PER_CONNECTION / (performance.now() - startMs);

  assert(perSecond <= MAX_GUESSES_PER_SECOND, `${perSecond} guesses were answered per second`);
}

async function admitsClientDuringFlood(cluster: PgCluster): Promise<void> {
  // A new router has no verifier in its cache, so the right password must pass the limit too.
  await using router = await startStandaloneRouter(cluster, "flooded");
  const failLogin = (): Promise<unknown> =>
    assertRejects(() => openTestSession(router.readWrite, { ...OVER_TLS, password: "wrong" }));

  let isFlooding = true;
  const firstAttempts = Array.from({ length: 2 * CONNECTIONS }, failLogin);
  const attackers = firstAttempts.map(async (attempt) => {
    await attempt;
    while (isFlooding) await failLogin();
  });
  await using flood = new AsyncDisposableStack();
  flood.defer(async () => {
    isFlooding = false;
    await Promise.all(attackers);
  });
  await Promise.all(firstAttempts);

  await using session = await openTestSession(router.readWrite, OVER_TLS);

  assertEquals(await session.value("select current_user"), "app");
}

testOnCluster("wrong passwords through a standalone router", {}, [
  ["are answered 20 times per second at most", limitsGuesses],
  ["do not lock out a legitimate client with the same address and role", admitsClientDuringFlood],
]);
