import { RIGHTS } from "../../server/request/mod.ts";
import { type Command, type Group, group } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { required, requiredValue, value } from "../options.ts";
import { secondsType, textType, wordType } from "../text_types.ts";
import {
  numberAt,
  type Shape,
  shape,
  shapesAt,
  shown,
  textAt,
} from "./json_fields.ts";
import {
  confirm,
  ctlCommand,
  note,
  printAnswer,
  type Session,
} from "./session.ts";
import { type Cell, tableLines } from "./table.ts";

const MIN_LIFE_MS = 1000;
const MAX_LIFE_MS = 36_500 * 86_400_000;

const NAME = required(
  textType("NAME"),
  "The token's name: letters, digits, dots and hyphens",
);

function timeText(token: Shape, key: string): string | null {
  const ms = numberAt(token, key);
  return ms === null ? null : new Date(ms).toISOString();
}

const CREATE: Command = ctlCommand({
  path: "ctl token create",
  summary: "Create a token for calling the API over TCP",
  about: [
    "The token alone goes to standard output, this once: the cluster keeps its hash only. It is valid on " +
    "every node, for --token-file here and as Authorization: Bearer elsewhere. Its name appears in the " +
    "audit log and in the history of configuration.",
    "The right to operate includes that to read, and the right to administer includes both.",
  ],
  examples: [
    {
      line:
        "(umask 077; pgraft ctl token create deploy --right operate > deploy.token)",
      does: "Put one into a file that nobody else can read",
    },
    {
      line: "pgraft ctl token create grafana --right read --expires 90d",
      does: "Create a token that expires",
    },
  ],
  options: {
    right: requiredValue(wordType("RIGHT", RIGHTS), {
      help: "What its bearer may do: read, operate or administer",
    }),
    expires: value(secondsType("TIME", MIN_LIFE_MS, MAX_LIFE_MS), {
      help:
        "How long the token is valid, such as 90d; else until it is revoked",
    }),
  },
  args: { name: NAME },
  run: async ({ options: { right, expires }, args: { name } }, session) => {
    const body = shape(
      await session.client.call({
        method: "POST",
        path: "/v1/tokens",
        body: {
          name,
          right,
          ...(expires === null ? {} : { expires_in_ms: expires }),
        },
        happensOnce: false,
        lookWith: "pgraft ctl token list",
      }),
    );
    await printAnswer(session, body, textAt(body, "token") ?? "");
    const end = timeText(body, "expires_at_ms");
    const until = end === null ? "until it is revoked" : `until ${end}`;
    await note(
      session,
      `${name} may ${right} ${until}; the token is not shown again`,
    );
    return EXIT.ok;
  },
});

const COLUMNS = ["NAME", "RIGHT", "CREATED", "EXPIRES"];

function endCell(token: Shape): Cell {
  const end = timeText(token, "expires_at_ms");
  if (end === null) return "never";
  const hasExpired = Date.parse(end) <= Date.now();
  return hasExpired ? { text: `${end} (expired)`, style: "red" } : end;
}

async function list(session: Session): Promise<number> {
  const body = shape(
    await session.client.call({
      method: "GET",
      path: "/v1/tokens",
      happensOnce: true,
    }),
  );
  const rows = shapesAt(body, "tokens").map((token) => [
    shown(token, "name"),
    shown(token, "right"),
    timeText(token, "created_at_ms") ?? "-",
    endCell(token),
  ]);
  const text = tableLines(COLUMNS, rows, session.paint).join("\n");
  await printAnswer(session, body, text);
  return EXIT.ok;
}

const LIST: Command = ctlCommand({
  path: "ctl token list",
  aliases: ["ctl token ls"],
  summary: "List the tokens with their rights and expiry",
  about: ["Tokens from api.token_file are not listed."],
  examples: [{ line: "pgraft ctl token list", does: "List them" }],
  options: {},
  args: {},
  run: (_call, session) => list(session),
});

const REVOKE: Command = ctlCommand({
  path: "ctl token revoke",
  aliases: ["ctl token rm"],
  summary: "Revoke a token on all nodes",
  examples: [{
    line: "pgraft ctl token revoke deploy",
    does: "Revoke the token named deploy",
  }],
  options: {},
  args: { name: NAME },
  run: async ({ args: { name } }, session) => {
    const body = await session.client.call({
      method: "DELETE",
      path: `/v1/tokens/${encodeURIComponent(name)}`,
      happensOnce: true,
    });
    await confirm(session, body, `The token ${name} is revoked`);
    return EXIT.ok;
  },
});

/** `pgraft ctl token`. */
export const TOKENS: readonly (Command | Group)[] = [
  group({
    path: "ctl token",
    aliases: ["ctl tokens"],
    summary: "Make, list and revoke tokens for callers over TCP",
    examples: [{ line: "pgraft ctl token list", does: "List them" }],
    options: {},
  }),
  CREATE,
  LIST,
  REVOKE,
];
