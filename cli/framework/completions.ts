/**
 * Generates the completion scripts for bash, zsh and fish.
 *
 * Each script is a state machine. It walks over the words typed so far to find the current command path (`$at`),
 * and offers the candidates for that path. Completing a word therefore never has to start pgraft.
 *
 * @module
 */
import { quoteShellWord, type ValueCompletion } from "../../base/mod.ts";
import type { CommandNode } from "./command.ts";
import { buildCompletionModel, type CompletionModel } from "./completion_model.ts";

/** The shells that have a completion script. */
export const SHELLS = ["bash", "zsh", "fish"] as const;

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
    ...transitions.map(({ from, to }) => `      '${from}') at='${to}' ;;`),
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
        const source = offer === "files" ? "-f" : `-W ${quoteShellWord(offeredWords(offer))}`;
        return `mapfile -t COMPREPLY < <(compgen ${source} -- "$cur")`;
      },
    ),
    ...model.commands.map(({ path, candidates }) =>
      `    '${path}') candidates=${quoteShellWord(candidates.map(({ word }) => word).join(" "))} ;;`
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
      `    '${path}') candidates=(`,
      ...candidates.map(({ word, help }) => `      ${quoteShellWord(`${word.replaceAll(":", "\\:")}:${help}`)}`),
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
    ...valueOptions.map(fishValueRule),
    ...commands.flatMap(fishCandidateRules),
  ];
}

/** Completes the value of an option, in the command that declares it and in those below. */
function fishValueRule({ path, names, offer }: CompletionModel["valueOptions"][number]): string {
  const condition = quoteFish(`string match -q "${path}/*" (__pgraft_at)/`);
  const rule = `complete -c pgraft -n ${condition} ${names.map(fishWord).join(" ")} -r`;
  if (offer === "files") return `${rule} -F`;
  const words = offeredWords(offer);
  return words === "" ? `${rule} -f` : `${rule} -f -a ${quoteFish(words)}`;
}

function fishCandidateRules({ path, candidates }: CompletionModel["commands"][number]): string[] {
  // The suffix keeps the operands from being empty at the root.
  const condition = quoteFish(`test (__pgraft_at)x = ${path}x`);
  return candidates.map(({ word, help }) =>
    `complete -c pgraft -n ${condition} ${fishWord(word)} -d ${quoteFish(help)}`
  );
}

export function completionScript(shell: typeof SHELLS[number], root: CommandNode): string {
  const scripts = { bash: bashScript, zsh: zshScript, fish: fishScript };
  return `${scripts[shell](buildCompletionModel(root.list())).join("\n")}\n`;
}
