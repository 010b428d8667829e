/**
 * Generates the completion scripts for bash, zsh and fish.
 *
 * Each script is a state machine. It walks over the words typed so far to find the current command path, and offers
 * the candidates for that path. Completing a word therefore never has to start pgraft.
 *
 * @module
 */
import type { ValueCompletion } from "../../base/mod.ts";
import type { CommandNode } from "./command.ts";
import { longOptionName } from "./options.ts";
import { quoteShell } from "./text.ts";

/** The shells that have a completion script. */
export const SHELLS = ["bash", "zsh", "fish"] as const;

/** The shell-independent input of a script. A path is written like `/ctl/kv`; that of the root is empty. */
interface CompletionModel {
  /** The words that may follow each command. */
  readonly commands: readonly { readonly path: string; readonly candidates: readonly Candidate[] }[];
  /** From a path plus one word to the resulting path. The two differ for an alias. */
  readonly transitions: readonly { readonly from: string; readonly to: string }[];
  readonly valueOptions: readonly ValueOption[];
  /** The names of all options that take a value. The walk skips the word after them. */
  readonly valueFlags: readonly string[];
}

interface Candidate {
  readonly word: string;
  readonly help: string;
}

/** An option whose value is the next word. */
interface ValueOption {
  /** The command that declares it. Another command may use the same name for other values. */
  readonly path: string;
  readonly names: readonly string[];
  readonly offer: ValueCompletion;
}

function pathOf({ definition }: CommandNode): string {
  return definition.path === "" ? "" : `/${definition.path.replaceAll(" ", "/")}`;
}

function candidatesOf(node: CommandNode): Candidate[] {
  const candidates = node.offered().map(([word, { definition }]) => ({ word, help: definition.summary }));
  for (const { type: { offer = [] }, help } of node.args) {
    if (typeof offer === "string") continue;
    for (const word of offer) candidates.push({ word, help });
  }
  for (const [key, { help }] of Object.entries(node.options)) candidates.push({ word: longOptionName(key), help });
  for (const word of node.definition.settingFlags?.names ?? []) candidates.push({ word, help: "Setting" });

  candidates.push({ word: "--help", help: "Print this help" });
  if (node.parent === null) candidates.push({ word: "--version", help: "Print the version" });
  return candidates;
}

function valueOptionsOf(node: CommandNode): ValueOption[] {
  const options: ValueOption[] = [];
  for (const [key, { type, isValueOptional, short }] of node.ownOptions()) {
    if (type === null || isValueOptional) continue;
    const names = [longOptionName(key)];
    if (short) names.push(`-${short}`);
    options.push({ path: pathOf(node), names, offer: type.offer ?? "nothing" });
  }
  return options;
}

function transitionsOf(node: CommandNode): CompletionModel["transitions"] {
  const successors = [...node.children, ...node.aliases];
  return successors.map(([word, target]) => ({ from: `${pathOf(node)}/${word}`, to: pathOf(target) }));
}

function buildModel(nodes: readonly CommandNode[]): CompletionModel {
  const valueOptions = nodes.flatMap(valueOptionsOf);
  return {
    commands: nodes.map((node) => ({ path: pathOf(node), candidates: candidatesOf(node) })),
    transitions: nodes.flatMap(transitionsOf),
    valueOptions,
    valueFlags: [...new Set(valueOptions.flatMap(({ names }) => names))],
  };
}

function quoteFish(text: string): string {
  return `'${text.replaceAll(/[\\']/g, "\\$&")}'`;
}

function offeredWords(offer: ValueCompletion): string {
  return typeof offer === "string" ? "" : offer.join(" ");
}

/** The part that bash and zsh share: it finds the path, and completes the value of an option with `offerValue`. */
function walkLines(
  { transitions, valueOptions, valueFlags }: CompletionModel,
  earlierWords: string,
  lastWord: string,
  offerValue: (offer: ValueCompletion) => string,
): string[] {
  return [
    `  for word in ${earlierWords}; do`,
    "    if [[ -n $skip ]]; then skip=; continue; fi",
    `    case "$word" in ${valueFlags.join("|")}) skip=1; continue ;; esac`,
    '    case "$at/$word" in',
    ...transitions.map(({ from, to }) => `      ${quoteShell(from)}) at=${quoteShell(to)} ;;`),
    "    esac",
    "  done",
    `  case "$at/ ${lastWord}" in`,
    ...valueOptions.map(({ path, names, offer }) =>
      `    ${names.map((name) => `${path}/*' ${name}'`).join("|")}) ${offerValue(offer)}; return ;;`
    ),
    "  esac",
    '  case "$at" in',
  ];
}

function bashScript(model: CompletionModel): string[] {
  return [
    "# bash completion for pgraft",
    "_pgraft() {",
    '  local cur="${COMP_WORDS[COMP_CWORD]}" at= skip= word candidates=',
    ...walkLines(
      model,
      '"${COMP_WORDS[@]:1:COMP_CWORD-1}"',
      "${COMP_WORDS[COMP_CWORD-1]}",
      (offer) => {
        const source = offer === "files" ? "-f" : `-W ${quoteShell(offeredWords(offer))}`;
        return `mapfile -t COMPREPLY < <(compgen ${source} -- "$cur")`;
      },
    ),
    ...model.commands.map(({ path, candidates }) =>
      `    ${quoteShell(path)}) candidates=${quoteShell(candidates.map(({ word }) => word).join(" "))} ;;`
    ),
    "  esac",
    '  mapfile -t COMPREPLY < <(compgen -W "$candidates" -- "$cur")',
    "}",
    "complete -o bashdefault -o default -F _pgraft pgraft",
  ];
}

function zshScript(model: CompletionModel): string[] {
  return [
    "#compdef pgraft",
    "_pgraft() {",
    "  local at= skip= word",
    "  local -a candidates",
    ...walkLines(
      model,
      '"${(@)words[2,CURRENT-1]}"',
      "${words[CURRENT-1]}",
      (offer) => offer === "files" ? "_files" : `compadd -- ${offeredWords(offer)}`.trimEnd(),
    ),
    ...model.commands.flatMap(({ path, candidates }) => [
      `    ${quoteShell(path)}) candidates=(`,
      ...candidates.map(({ word, help }) => `      ${quoteShell(`${word.replaceAll(":", "\\:")}:${help}`)}`),
      "      ) ;;",
    ]),
    "  esac",
    "  _describe -t commands pgraft candidates || _files",
    "}",
    'if [[ "$funcstack[1]" == _pgraft ]]; then _pgraft "$@"; else compdef _pgraft pgraft; fi',
  ];
}

function fishWord(word: string): string {
  if (word.startsWith("--")) return `-l ${word.slice(2)}`;
  return word.startsWith("-") ? `-s ${word.slice(1)}` : `-a ${quoteFish(word)}`;
}

function fishScript({ transitions, valueOptions, commands, valueFlags }: CompletionModel): string[] {
  const complete = (condition: string): string => `complete -c pgraft -n ${quoteFish(condition)}`;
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
    `        if contains -- $word ${valueFlags.join(" ")}`,
    "            set skip 1",
    "            continue",
    "        end",
    '        switch "$at/$word"',
    ...transitions.map(({ from, to }) => `            case ${quoteFish(from)}; set at ${quoteFish(to)}`),
    "        end",
    "    end",
    "    echo $at",
    "end",
    "complete -c pgraft -f",
    ...valueOptions.map(({ path, names, offer }) => {
      const words = offeredWords(offer);
      const values = offer === "files" ? "-F" : `-f${words && ` -a ${quoteFish(words)}`}`;
      return `${complete(`string match -q "${path}/*" (__pgraft_at)/`)} ${names.map(fishWord).join(" ")} -r ${values}`;
    }),
    ...commands.flatMap(({ path, candidates }) =>
      candidates.map(({ word, help }) =>
        `${complete(`test (__pgraft_at)x = ${path}x`)} ${fishWord(word)} -d ${quoteFish(help)}`
      )
    ),
  ];
}

export function completionScript(shell: typeof SHELLS[number], root: CommandNode): string {
  const scripts = { bash: bashScript, zsh: zshScript, fish: fishScript };
  return `${scripts[shell](buildModel(root.list())).join("\n")}\n`;
}
