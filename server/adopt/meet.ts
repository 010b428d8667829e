import { formatHostPort } from "../../base/mod.ts";
import { loadSettingTexts } from "../config/mod.ts";
import { continueAs, requireValidConfig, waitOnMember } from "./machine.ts";
import type { StepInput } from "./messages.ts";

const MEET_TIMEOUT_MS = 30_000;
const CALL_TIMEOUT_MS = 3000;

/**
 * Proves that all members reach each other on Raft's port, which Patroni did not use. Otherwise a firewall would show
 * only when there is no way back. All members run this at once.
 */
export async function meetMembers(
  { id, settings }: StepInput<"meet">,
): Promise<void> {
  const { node, cluster, raft, postgresql } =
    requireValidConfig(await loadSettingTexts(settings)).config;
  continueAs(postgresql.osUser);
  const others = cluster.members.filter((member) => member.id !== node.id);
  const unheard = new Set(others.map((member) => `/${id}/${member.id}`));
  const server = Deno.serve({
    hostname: raft.listen.host,
    port: raft.listen.port,
    onListen: () => {},
  }, (request) => {
    unheard.delete(new URL(request.url).pathname);
    return new Response(`${id}/${node.id}`, {
      headers: { connection: "close" },
    });
  });
  try {
    await Promise.all(others.map((member) => {
      const address = formatHostPort(member.address);
      return waitOnMember(
        `an answer from ${address}; open that port between the members`,
        async () => {
          const response = await fetch(`http://${address}/${id}/${node.id}`, {
            signal: AbortSignal.timeout(CALL_TIMEOUT_MS),
          });
          return await response.text() === `${id}/${member.id}`;
        },
        MEET_TIMEOUT_MS,
      );
    }));
    await waitOnMember(
      `the others to reach port ${raft.listen.port}`,
      () => Promise.resolve(unheard.size === 0),
      MEET_TIMEOUT_MS,
    );
  } finally {
    await server.shutdown();
  }
}
