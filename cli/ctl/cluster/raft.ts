/**
 * `ctl raft`: leadership transfers, elections and snapshots. None of them changes PostgreSQL's primary.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { optionalArgument } from "../../framework/options.ts";
import { ctlCommand } from "../command.ts";
import { TARGET_TYPE } from "../node_names.ts";
import type { CtlSession } from "../session.ts";

async function moveLeadership(
  session: CtlSession,
  route: "POST /v1/transfer" | "POST /v1/election",
  body: BodyFor<"POST /v1/transfer">,
): Outcome {
  const response = await session.client.call(route, { body });
  const message = `${session.nameOf(response.leader_id)} is the Raft leader in term ${response.term}`;
  await session.printSuccess(response, message);
}

export const LEADERSHIP_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl raft",
    summary: "Manage the Raft leader, voters and log",
    examples: { "pgraft ctl raft transfer 2": "Make node 2 the Raft leader" },
  },
  ctlCommand({
    path: "ctl raft transfer",
    summary: "Transfer Raft leadership to another node",
    examples: {
      "pgraft ctl raft transfer": "Let the Raft leader choose its successor",
      "pgraft ctl raft transfer 2": "Transfer leadership to node 2",
    },
    args: { target: optionalArgument(TARGET_TYPE, "The new leader; by default the current leader chooses") },
    run: ({ args }, session) =>
      moveLeadership(session, "POST /v1/transfer", args.target === null ? {} : { target: args.target }),
  }),
  ctlCommand({
    path: "ctl raft election",
    aliases: ["ctl cluster force-election"],
    summary: "Start a Raft election on the contacted node",
    examples: { "pgraft ctl --api 10.0.0.2:8008 raft election": "Ask 10.0.0.2 to run for Raft leader" },
    run: (_call, session) => moveLeadership(session, "POST /v1/election", {}),
  }),
  ctlCommand({
    path: "ctl raft snapshot",
    summary: "Take a Raft snapshot on the contacted node",
    examples: { "pgraft ctl raft snapshot": "Take a snapshot on the local node" },
    run: async (_call, session) => {
      const response = await session.client.call("POST /v1/snapshot");
      await session.printSuccess(response, "Raft snapshot started");
    },
  }),
];
