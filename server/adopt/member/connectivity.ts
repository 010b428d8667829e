/**
 * The preflight check of the network between the future members.
 *
 * @module
 */
import { formatHostPort, systemClock } from "../../../base/mod.ts";
import { configOfSettings } from "../../members/local/require_config.ts";
import { HTTP_LISTENER_LIMITS } from "../../platform/http/connection_table.ts";
import { listenHttp1 } from "../../platform/http/http1.ts";
import type { StepInput } from "../messages.ts";
import { continueAs, waitOnMember } from "./machine.ts";

const CONNECTIVITY_TIMEOUT_MS = 30_000;
const CALL_TIMEOUT_MS = 3000;

/**
 * Verifies that all members can reach each other on the Raft port, which the source did not use. Otherwise a firewall
 * would be noticed only after the point of no return.
 *
 * All members run this concurrently. Each calls the others, and keeps listening until all of them have called it.
 */
export async function checkConnectivity({ id, settings }: StepInput<"checkConnectivity">): Promise<void> {
  const { node, cluster, raft, postgresql } = await configOfSettings(settings);
  continueAs(postgresql.osUser);
  const others = cluster.members.filter((member) => member.id !== node.id);

  // A request's path and a response's body name the attempt and their sender, so no other service can pass for one.
  const greetingOf = (nodeId: number): string => `${id}/${nodeId}`;
  const expectedCalls = new Set(others.map((member) => `/${greetingOf(member.id)}`));
  const server = await listenHttp1({
    where: raft.listen,
    limits: HTTP_LISTENER_LIMITS,
    clock: systemClock(),
    handler: ({ url }) => {
      expectedCalls.delete(new URL(url).pathname);
      return new Response(greetingOf(node.id), { headers: { connection: "close" } });
    },
  });
  try {
    await Promise.all(
      others.map((member) =>
        awaitGreeting(formatHostPort(member.address), { sent: greetingOf(node.id), expected: greetingOf(member.id) })
      ),
    );
    await waitOnMember(
      `the other nodes to connect to port ${raft.listen.port}`,
      () => expectedCalls.size === 0,
      CONNECTIVITY_TIMEOUT_MS,
    );
  } finally {
    await server.shutdown();
  }
}

/** Calls another member until it responds with the expected greeting. It may not be listening yet. */
function awaitGreeting(
  address: string,
  { sent, expected }: { readonly sent: string; readonly expected: string },
): Promise<void> {
  return waitOnMember(`a response from ${address}; open that port between the nodes`, async () => {
    const response = await fetch(`http://${address}/${sent}`, { signal: AbortSignal.timeout(CALL_TIMEOUT_MS) });
    return await response.text() === expected;
  }, CONNECTIVITY_TIMEOUT_MS);
}
