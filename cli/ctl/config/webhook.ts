import type { CliCommand } from "../../framework/command.ts";
import { readExactText } from "../../framework/input.ts";
import { requiredArgument, valueOption } from "../../framework/options.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { FILE_TYPE, textType } from "../../framework/value_types.ts";
import { ctlCommand } from "../session.ts";
import { waitTimeoutOption } from "../status.ts";

const SHOW_LINE = "pgraft ctl webhook show";
const WAIT_OPTIONS = { timeout: waitTimeoutOption(1) };

export const WEBHOOK_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl webhook",
    heading: "Administer",
    summary: "Get a message in your chat when the primary changes or something is wrong",
    examples: { [SHOW_LINE]: "See whether messages arrive" },
  },
  ctlCommand({
    path: "ctl webhook set",
    summary: "Send a test message to a URL, and use it for the whole cluster if that works",
    examples: { "pgraft ctl webhook set https://chat.example.com/hooks/KEY": "Use an incoming webhook of your chat" },
    options: {
      secretFile: valueOption(FILE_TYPE, "The file of the signing secret; by default the present secret, or a new one"),
      ...WAIT_OPTIONS,
    },
    args: { url: requiredArgument(textType("URL"), "Where messages are posted; - reads it from standard input") },
    run: async ({ options: { secretFile }, args: { url } }, session) => {
      const read = async (path: string): Promise<string> => (await readExactText(session.io, path)).trim();
      const body = { url: url === "-" ? await read(url) : url, ...secretFile && { secret: await read(secretFile) } };
      const answer = await session.client.call("PUT /v1/webhook", { body }, SHOW_LINE);
      await session.printSuccess(answer, [
        escapeLine(`The test message was delivered. From now on, messages go to ${answer.host}.`),
        ...secretFile ? [] : [escapeLine(`A receiver of your own can check their signature with ${answer.secret}`)],
      ]);
    },
  }),
  ctlCommand({
    path: "ctl webhook show",
    summary: "Say whether there is a webhook, and whether it takes its messages",
    examples: { [SHOW_LINE]: "The URL and the secret are not shown" },
    run: async (_call, session) => {
      const answer = await session.client.call("GET /v1/webhook");
      const { enabled, host, waiting, dropped, failure } = answer;
      if (!enabled) return await session.print(answer, "There is no webhook; pgraft ctl webhook set URL sets one.");
      const lines = compact([
        `Messages go to ${host ?? "a webhook"}. Waiting for delivery: ${waiting}.`,
        failure !== null && `The last delivery failed: ${failure}.`,
        dropped > 0 && `Dropped because too many were waiting: ${dropped}.`,
      ]);
      await session.print(answer, lines.map(escapeLine));
    },
  }),
  ctlCommand({
    path: "ctl webhook test",
    summary: "Have the contacted node send a test message",
    examples: { "pgraft ctl webhook test": "Check that this machine reaches the webhook" },
    options: WAIT_OPTIONS,
    run: async (_call, session) =>
      await session.printSuccess(await session.client.call("POST /v1/webhook/test"), "The test message was delivered."),
  }),
  ctlCommand({
    path: "ctl webhook off",
    summary: "Send no more messages, and forget the URL and the secret",
    examples: { "pgraft ctl webhook off": "Turn it off on all nodes" },
    run: async (_call, session) =>
      await session.printSuccess(await session.client.call("DELETE /v1/webhook", {}, SHOW_LINE), "The webhook is off."),
  }),
];
