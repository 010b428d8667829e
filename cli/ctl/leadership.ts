import type { Command } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { optional } from "../options.ts";
import { shape, shown } from "./json_fields.ts";
import { TARGET_TYPE } from "./node_names.ts";
import { confirm, ctlCommand, type Session } from "./session.ts";

async function moveLeadership(
  session: Session,
  path: string,
  body: unknown,
): Promise<number> {
  const answer = shape(
    await session.client.call({
      method: "POST",
      path,
      body,
      happensOnce: false,
      // An election is local to the contacted node. A transfer goes through the Raft group.
      isLocal: path === "/v1/election",
    }),
  );
  const words = `Node ${shown(answer, "leader_id")} leads in term ${
    shown(answer, "term")
  }`;
  await confirm(session, answer, words);
  return EXIT.ok;
}

/** The commands for Raft leadership and snapshots. */
export const LEADERSHIP: readonly Command[] = [
  ctlCommand({
    path: "ctl transfer",
    summary: "Hand the leadership of the Raft group to another node",
    examples: [
      { line: "pgraft ctl transfer", does: "Let the leader choose" },
      { line: "pgraft ctl transfer 2", does: "Hand it to node 2" },
    ],
    options: {},
    args: {
      target: optional(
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
      const answer = await session.client.call({
        method: "POST",
        path: "/v1/snapshot",
        body: {},
        happensOnce: false,
        isLocal: true,
      });
      await confirm(session, answer, "A snapshot is being taken");
      return EXIT.ok;
    },
  }),
];
