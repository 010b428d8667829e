import { RIGHTS } from "../../server/platform/http/problem.ts";
import {
  TOKEN_CREATED_RESPONSE,
  TOKEN_REVOKED_RESPONSE,
  type TokenJson,
  TOKENS_RESPONSE,
} from "../../server/platform/http/schemas.ts";
import {
  choiceType,
  type CliCommand,
  type CommandGroup,
  defineGroup,
  requiredArgument,
  requiredOption,
  secondsType,
  textType,
  valueOption,
} from "../command.ts";
import { EXIT } from "../io.ts";
import { type TableCell, tableLines } from "./output.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printResult,
  printSuccess,
} from "./session.ts";

const MIN_LIFE_MS = 1000;
const MAX_LIFE_MS = 36_500 * 86_400_000;

const NAME = requiredArgument(
  textType("NAME"),
  "The token's name: letters, digits, dots and hyphens",
);

function timeText(ms: number | null): string | null {
  return ms === null ? null : new Date(ms).toISOString();
}

const CREATE: CliCommand = ctlCommand({
  path: "ctl token create",
  summary: "Create a token for calling the API over TCP",
  about: [
    "The token alone goes to standard output, this once: the cluster keeps its hash only. It is valid on " +
    "every node, for --token-file here and as Authorization: Bearer elsewhere. Its name appears in the " +
    "audit log and in the history of configuration.",
    "The right to operate includes that to read, and the right to administer includes both. The right keys is for applications: it allows only keys, leases and watches. The right to route is for pgraft router, and allows nothing else.",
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
    right: requiredOption(choiceType("RIGHT", RIGHTS), {
      help: "What its bearer may do: read, operate, administer, keys, or route",
    }),
    prefix: valueOption(textType("TEXT"), {
      help: "With the right keys, what every key must begin with",
    }),
    expires: valueOption(secondsType("TIME", MIN_LIFE_MS, MAX_LIFE_MS), {
      help:
        "How long the token is valid, such as 90d; else until it is revoked",
    }),
  },
  args: { name: NAME },
  run: async (
    { options: { right, prefix, expires }, args: { name } },
    session,
  ) => {
    const body = await session.client.call(TOKEN_CREATED_RESPONSE, {
      method: "POST",
      path: "/v1/tokens",
      body: {
        name,
        right,
        ...(prefix === null ? {} : { prefix }),
        ...(expires === null ? {} : { expires_in_ms: expires }),
      },
      isIdempotent: false,
      checkCommand: "pgraft ctl token list",
    });
    await printResult(session, body, body.token);
    const end = timeText(body.expires_at_ms);
    const until = end === null ? "until it is revoked" : `until ${end}`;
    await printNote(
      session,
      `${name} may ${
        right === "keys" ? "use keys" : right
      } ${until}; the token is not shown again`,
    );
    return EXIT.ok;
  },
});

const COLUMNS = ["NAME", "RIGHT", "CREATED", "EXPIRES"];

function expiryCell(token: TokenJson): TableCell {
  const end = timeText(token.expires_at_ms);
  if (end === null) return "never";
  const hasExpired = Date.parse(end) <= Date.now();
  return hasExpired ? { text: `${end} (expired)`, style: "red" } : end;
}

async function list(session: CtlSession): Promise<number> {
  const body = await session.client.get(TOKENS_RESPONSE, "/v1/tokens");
  const rows = body.tokens.map((token) => [
    token.name,
    token.prefix === ""
      ? token.right
      : `${token.right} ${JSON.stringify(token.prefix)}`,
    timeText(token.created_at_ms) ?? "-",
    expiryCell(token),
  ]);
  const text = tableLines(COLUMNS, rows, session.paint).join("\n");
  await printResult(session, body, text);
  return EXIT.ok;
}

const LIST: CliCommand = ctlCommand({
  path: "ctl token list",
  aliases: ["ctl token ls"],
  summary: "List the tokens with their rights and expiry",
  about: ["Tokens from api.token_file are not listed."],
  examples: [{ line: "pgraft ctl token list", does: "List them" }],
  options: {},
  args: {},
  run: (_call, session) => list(session),
});

const REVOKE: CliCommand = ctlCommand({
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
    const body = await session.client.call(TOKEN_REVOKED_RESPONSE, {
      method: "DELETE",
      path: `/v1/tokens/${encodeURIComponent(name)}`,
      isIdempotent: true,
    });
    await printSuccess(session, body, `The token ${name} is revoked`);
    return EXIT.ok;
  },
});

/** `pgraft ctl token`. */
export const TOKEN_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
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
