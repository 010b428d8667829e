import type { ValueCompletion } from "../base/mod.ts";
import {
  type CliCommand,
  type CommandGroup,
  type CommandNode,
  longOptionName,
} from "./command.ts";
import { listCommands, optionsAt, splitCommandPath } from "./parse.ts";

/** The shells that have a completion script. */
export const SHELLS = ["bash", "zsh", "fish"] as const;

type Shell = typeof SHELLS[number];

/** A completion candidate. */
interface Candidate {
  readonly word: string;
  readonly help: string;
}

/** The candidates after one command path. */
interface PathCandidates {
  /** `/ctl/kv`, empty for the whole program. */
  readonly at: string;
  readonly candidates: readonly Candidate[];
}

/** An option whose value is the next word. */
interface ValueOption {
  /** The path of the command or group that declares it. Another command may use its name for other values. */
  readonly at: string;
  readonly names: readonly string[];
  readonly offer: ValueCompletion;
}

/** The data from which each shell's script is generated. */
interface CompletionModel {
  readonly places: readonly PathCandidates[];
  /** Transitions from a command path plus one word to the resulting path. */
  readonly steps: readonly (readonly [from: string, to: string])[];
  readonly takers: readonly ValueOption[];
}

function commandPathOf(row: CliCommand | CommandGroup): string {
  return splitCommandPath(row.path).map((word) => `/${word}`).join("");
}

function optionCandidates(node: CommandNode): Candidate[] {
  const own = node.row.kind === "command" ? node.row.ownFlags?.names ?? [] : [];
  return [
    ...[...optionsAt(node)].map(([key, { help }]) => ({
      word: longOptionName(key),
      help,
    })),
    ...own.map((word) => ({ word, help: "Setting" })),
    { word: "--help", help: "Print this help" },
  ];
}

function argumentCandidates({ row }: CommandNode): Candidate[] {
  if (row.kind === "group") return [];
  return Object.values(row.args).flatMap(({ offer, help }) =>
    typeof offer === "string" ? [] : offer.map((word) => ({ word, help }))
  );
}

function candidatesAt(node: CommandNode): PathCandidates {
  const { row } = node;
  // A hidden group has only aliases, so offer those.
  const isHidden = row.kind === "group" && row.hidden === true;
  const below = isHidden ? node.aliases : node.children;
  const children = [...below].map(([word, { row }]) => ({
    word,
    help: row.summary,
  }));
  const version = node.parent === null
    ? [{ word: "--version", help: "Print the version" }]
    : [];
  return {
    at: commandPathOf(row),
    candidates: [
      ...children,
      ...argumentCandidates(node),
      ...optionCandidates(node),
      ...version,
    ],
  };
}

function stepsFrom(node: CommandNode): (readonly [string, string])[] {
  const from = commandPathOf(node.row);
  return [...node.children, ...node.aliases].map(([word, { row }]) =>
    [`${from}/${word}`, commandPathOf(row)] as const
  );
}

function valueOptionsOf({ row, parent }: CommandNode): ValueOption[] {
  const inherited = parent && optionsAt(parent);
  const own = Object.entries(row.options).filter(([key, spec]) =>
    inherited?.get(key) !== spec
  );
  return own.flatMap(([key, { takes, short, offer }]) =>
    takes === "value"
      ? [{
        at: commandPathOf(row),
        names: short === undefined
          ? [longOptionName(key)]
          : [longOptionName(key), `-${short}`],
        offer,
      }]
      : []
  );
}

function buildModel(root: CommandNode): CompletionModel {
  const nodes = listCommands(root);
  return {
    places: nodes.map(candidatesAt),
    steps: nodes.flatMap(stepsFrom),
    takers: nodes.flatMap(valueOptionsOf),
  };
}

function quoteShell(text: string): string {
  return `'${text.replaceAll("'", `'\\''`)}'`;
}

function quoteFish(text: string): string {
  return `'${text.replaceAll(/[\\']/g, "\\$&")}'`;
}

function namesOf(takers: readonly ValueOption[]): string[] {
  return [...new Set(takers.flatMap((option) => option.names))];
}

/** Matches `PATH/ OPTION` in bash and zsh. */
function valuePattern({ at, names }: ValueOption): string {
  return names.map((name) => `${at}/*' ${name}'`).join("|");
}

/** Generates the loop over the words before the cursor, which is the same in bash and zsh. */
function walk({ steps, takers }: CompletionModel, words: string): string[] {
  const names = namesOf(takers);
  return [
    `  for word in ${words}; do`,
    `    if [[ -n $skip ]]; then skip=; continue; fi`,
    `    case "$word" in ${names.join("|")}) skip=1; continue ;; esac`,
    `    case "$at/$word" in`,
    ...steps.map(([from, to]) =>
      `      ${quoteShell(from)}) at=${quoteShell(to)} ;;`
    ),
    `    esac`,
    `  done`,
  ];
}

function bashValue(option: ValueOption): string {
  const { offer } = option;
  const words = offer === "files"
    ? `compgen -f -- "$cur"`
    : `compgen -W ${
      quoteShell(offer === "nothing" ? "" : offer.join(" "))
    } -- "$cur"`;
  return `    ${
    valuePattern(option)
  }) mapfile -t COMPREPLY < <(${words}); return ;;`;
}

function bashScript(words: CompletionModel): string[] {
  return [
    "# bash completion for pgraft",
    "_pgraft() {",
    `  local cur="\${COMP_WORDS[COMP_CWORD]}" at= skip= word candidates=`,
    ...walk(words, `"\${COMP_WORDS[@]:1:COMP_CWORD-1}"`),
    `  case "$at/ \${COMP_WORDS[COMP_CWORD-1]}" in`,
    ...words.takers.map(bashValue),
    "  esac",
    `  case "$at" in`,
    ...words.places.map(({ at, candidates }) =>
      `    ${quoteShell(at)}) candidates=${
        quoteShell(candidates.map(({ word }) => word).join(" "))
      } ;;`
    ),
    "  esac",
    `  mapfile -t COMPREPLY < <(compgen -W "$candidates" -- "$cur")`,
    "}",
    "complete -o bashdefault -o default -F _pgraft pgraft",
  ];
}

function zshValue(option: ValueOption): string {
  const { offer } = option;
  const words = offer === "files"
    ? "_files"
    : `compadd -- ${offer === "nothing" ? "" : offer.join(" ")}`.trimEnd();
  return `    ${valuePattern(option)}) ${words}; return ;;`;
}

function zshCandidate({ word, help }: Candidate): string {
  return `      ${quoteShell(`${word.replaceAll(":", "\\:")}:${help}`)}`;
}

function zshScript(words: CompletionModel): string[] {
  return [
    "#compdef pgraft",
    "_pgraft() {",
    "  local at= skip= word",
    "  local -a candidates",
    ...walk(words, `"\${(@)words[2,CURRENT-1]}"`),
    `  case "$at/ \${words[CURRENT-1]}" in`,
    ...words.takers.map(zshValue),
    "  esac",
    `  case "$at" in`,
    ...words.places.flatMap(({ at, candidates }) => [
      `    ${quoteShell(at)}) candidates=(`,
      ...candidates.map(zshCandidate),
      "      ) ;;",
    ]),
    "  esac",
    "  _describe -t commands pgraft candidates || _files",
    "}",
    `if [[ "$funcstack[1]" == _pgraft ]]; then _pgraft "$@"; else compdef _pgraft pgraft; fi`,
  ];
}

function fishStep([from, to]: readonly [string, string]): string {
  return `            case ${quoteFish(from)}; set at ${quoteFish(to)}`;
}

function fishCandidates({ at, candidates }: PathCandidates): string[] {
  return candidates.map(({ word, help }) => {
    const what = word.startsWith("--")
      ? `-l ${word.slice(2)}`
      : `-a ${quoteFish(word)}`;
    return `complete -c pgraft -n ${
      quoteFish(`test (__pgraft_at)x = ${at}x`)
    } ${what} -d ${quoteFish(help)}`;
  });
}

function fishValue({ at, names, offer }: ValueOption): string {
  const options = names.map((name) =>
    name.startsWith("--") ? `-l ${name.slice(2)}` : `-s ${name.slice(1)}`
  ).join(" ");
  const words = typeof offer === "string"
    ? ""
    : ` -a ${quoteFish(offer.join(" "))}`;
  const isThere = quoteFish(`string match -q "${at}/*" (__pgraft_at)/`);
  return `complete -c pgraft -n ${isThere} ${options} -r ${
    offer === "files" ? "-F" : `-f${words}`
  }`;
}

function fishScript(words: CompletionModel): string[] {
  const names = namesOf(words.takers);
  return [
    "# fish completion for pgraft",
    "function __pgraft_at",
    "    set -l at ''",
    "    set -l skip",
    "    for word in (commandline -opc)[2..]",
    "        if set -q skip[1]",
    "            set -e skip",
    "            set -l skip",
    "            continue",
    "        end",
    `        if contains -- $word ${names.join(" ")}`,
    "            set skip 1",
    "            continue",
    "        end",
    `        switch "$at/$word"`,
    ...words.steps.map(fishStep),
    "        end",
    "    end",
    "    echo $at",
    "end",
    "complete -c pgraft -f",
    ...words.takers.map(fishValue),
    ...words.places.flatMap(fishCandidates),
  ];
}

/**
 * Generates the completion script for a shell.
 *
 * @param shell The shell.
 * @param root The command tree.
 * @returns The script, with a line feed at its end.
 */
export function completionScript(shell: Shell, root: CommandNode): string {
  const words = buildModel(root);
  const scripts = { bash: bashScript, zsh: zshScript, fish: fishScript };
  return `${scripts[shell](words).join("\n")}\n`;
}
