import {
  NEW_LEADER_RESPONSE,
  SNAPSHOT_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { optionalArgument } from "../options.ts";
import { TARGET_TYPE } from "./node_names.ts";
import { ctlCommand, type CtlSession, printSuccess } from "./session.ts";

async function moveLeadership(
  session: CtlSession,
  path: string,
  body: unknown,
): Promise<number> {
  const answer = await session.client.call(NEW_LEADER_RESPONSE, {
    method: "POST",
    path,
    body,
    isIdempotent: false,
    // An election is local to the contacted node. A transfer goes through the Raft group.
    isLocal: path === "/v1/election",
  });
  const words = `Node ${answer.leader_id} leads in term ${answer.term}`;
  await printSuccess(session, answer, words);
  return EXIT.ok;
}

/** The commands for Raft leadership and snapshots. */
export const LEADERSHIP_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl transfer",
    summary: "Hand the leadership of the Raft group to another node",
    examples: [
      { line: "pgraft ctl transfer", does: "Let the leader choose" },
      { line: "pgraft ctl transfer 2", does: "Hand it to node 2" },
    ],
    options: {},
    args: {
      target: optionalArgument(
        TARGET_TYPE,
        "The new leader; by default the current leader chooses",
      ),
    },
    run: ({ args }, session) =>
      moveLeadership(
        session,
        "/v1/transfer",
        args.target === null ? {} : { target: args.target },
      ),
  }),
  ctlCommand({
    path: "ctl election",
    aliases: ["ctl force-election"],
    summary: "Start a Raft election on the contacted node",
    examples: [{
      line: "pgraft ctl --api 10.0.0.2:8008 election",
      does: "Make the node at 10.0.0.2 a candidate",
    }],
    options: {},
    args: {},
    run: (_call, session) => moveLeadership(session, "/v1/election", {}),
  }),
  ctlCommand({
    path: "ctl snapshot",
    summary: "Take a Raft snapshot on the contacted node",
    examples: [{
      line: "pgraft ctl snapshot",
      does: "Take one on this machine's node",
    }],
    options: {},
    args: {},
    run: async (_call, session) => {
      const answer = await session.client.call(SNAPSHOT_RESPONSE, {
        method: "POST",
        path: "/v1/snapshot",
        body: {},
        isIdempotent: false,
        isLocal: true,
      });
      await printSuccess(session, answer, "A snapshot is being taken");
      return EXIT.ok;
    },
  }),
];
