/**
 * Error messages for unknown commands and options, with a suggestion of what the user may have meant.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord } from "../../base/mod.ts";
import type { CommandNode } from "./command.ts";
import { type CommandFailure, usageFailure } from "./failure.ts";
import { longOptionName } from "./options.ts";
import { quoteInput } from "./text.ts";

/** Maps commands of repmgr, pg_autoctl, etcdctl, kubectl cnpg and others to our closest equivalent. */
export const FOREIGN_COMMANDS: ReadonlyMap<string, string> = new Map(
  Object.entries({
    "ctl status": ["ls", "ps", "members", "state"],
    "ctl node": [
      "member",
      "register",
      "unregister",
      "clone",
      "rebuild",
      "reinitialize",
      "resync",
      "cordon",
      "uncordon",
      "fencing",
      "hibernate",
    ],
    "ctl health": ["endpoint", "ping"],
    "ctl health doctor": ["check", "diagnose", "crosscheck", "matrix"],
    "ctl database session list": ["activity", "sessions", "locks", "top"],
    "ctl dsn": ["uri"],
    "ctl sql": ["shell", "connect"],
    "ctl raft": ["move-leader"],
    "ctl restart jobs": ["jobs"],
    "ctl failover resume": ["unpause"],
    "ctl token join": ["join"],
    "ctl config": ["update-config", "settings"],
    "ctl database user create": ["createuser", "role"],
    "ctl database create": ["createdb"],
    "ctl kv": ["get", "put", "del"],
  }).flatMap(([equivalent, words]) => words.map((word) => [word, equivalent] as const)),
);

/** The commands of patronictl that have another name here. */
const PATRONICTL_COMMANDS: ReadonlyMap<string, string> = new Map([
  ["list", "ctl status"],
  ["topology", "ctl replication status"],
  ["show-config", "ctl config show"],
  ["edit-config", "ctl config edit"],
  ["reload", "ctl config reload"],
  ["reinit", "ctl node reinit"],
  ["flush", "ctl restart cancel or pgraft ctl switchover cancel"],
  ["remove", "ctl node remove"],
  ["pause", "ctl failover pause"],
  ["resume", "ctl failover resume"],
  ["query", "ctl sql query"],
]);

/** The options of patronictl that have another name here, in the commands with the option or argument `key`. */
const PATRONICTL_OPTIONS = [
  { flags: ["--scheduled"], key: "at", equivalent: "--at" },
  { flags: ["--primary"], key: "leader", equivalent: "--leader" },
  { flags: ["--candidate"], key: "target", equivalent: "the argument TARGET" },
  { flags: ["-e", "--extended"], key: "wide", equivalent: "--wide" },
  { flags: ["--any"], key: "pending", equivalent: "the argument NODE" },
  { flags: ["-W"], key: "watch", equivalent: "--watch" },
  { flags: ["-p", "--pg"], key: "replace", equivalent: "pgraft ctl config set" },
  { flags: ["--member"], key: "node", equivalent: "--node" },
];

/** Verbs of commands that stop or remove something without a confirmation. */
const DESTRUCTIVE_VERBS =
  /\b(cancel|compact|delete|drain|drop|election|password|pause|recover|rejoin|reset|restore|revoke|rollback|rotate|stop|transfer)\b/;

/** From this length on, a word that is one edit away from a command's name can hardly mean anything else. */
const MIN_DISTINCTIVE_LENGTH = 8;

/** The failure for an option that `node` does not have. */
export function unknownOption({ options, definition }: CommandNode, flag: string): CommandFailure {
  const accepts = (key: string): boolean => options[key] !== undefined || definition.args?.[key] !== undefined;
  const known = PATRONICTL_OPTIONS.find(({ flags, key }) => flags.includes(flag) && accepts(key));
  if (known) return usageFailure(`Unknown option ${flag}; pgraft calls this ${known.equivalent}`);

  const ownFlags = [...Object.keys(options).map(longOptionName), "--help", "--version"];
  return usageFailure(`Unknown option ${flag}${didYouMean(suggestOption(flag, ownFlags))}`);
}

function suggestOption(flag: string, known: readonly string[]): string | null {
  if (flag.startsWith("--")) return findNearestWord(flag, known);
  // In patronictl, -f selects the output format.
  return flag === "-f" && known.includes("--output") ? "--output" : null;
}

/** The failure for a subcommand that `node` does not have. */
export function unknownCommand(node: CommandNode, word: string): CommandFailure {
  // At the top level, the user may also have left out `ctl`.
  const isUnderCtl = ["", "ctl"].includes(node.definition.path);
  const equivalent = isUnderCtl ? PATRONICTL_COMMANDS.get(word) : undefined;
  if (equivalent) return usageFailure(`Unknown command ${quoteInput(word)}; pgraft calls this pgraft ${equivalent}`);
  return usageFailure(`Unknown command ${quoteInput(word)}${didYouMean(suggestCommand(node, word))}`);
}

/** Guesses what `word` means, from the most to the least certain: a forgotten `ctl`, another tool's command, a typo. */
function suggestCommand(node: CommandNode, word: string): string | null {
  if (node.find("ctl", word)) return `pgraft ctl ${word}`;

  const isTopLevel = !node.definition.path.includes(" ");
  const equivalent = FOREIGN_COMMANDS.get(word);
  if (isTopLevel && equivalent) return `pgraft ${equivalent}`;

  // People paste a suggestion unread, so a loose guess never names a destructive command.
  const candidates = [...node.visibleChildren(), ...node.aliases]
    .filter(([name, command]) => !isDestructive(command) || isMisspelling(word, name))
    .map(([name]) => name);
  const nearest = findNearestWord(word, candidates);
  if (nearest === null) return null;
  const aliasTarget = node.aliases.get(nearest);
  return aliasTarget ? `pgraft ${aliasTarget.definition.path}` : nearest;
}

/** Whether a command interrupts service or destroys data. */
function isDestructive({ definition, options }: CommandNode): boolean {
  const asksForConfirmation = "yes" in options;
  return asksForConfirmation || DESTRUCTIVE_VERBS.test(definition.path);
}

/** Whether `word` is an obvious typo of `name`. An added suffix, as in a plural, may mean something else. */
function isMisspelling(word: string, name: string): boolean {
  return name.length >= MIN_DISTINCTIVE_LENGTH && editDistance(word, name) === 1 && !word.startsWith(name);
}
