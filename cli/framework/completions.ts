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

/** What differs between bash and zsh in the shared part of their scripts. All values are shell code. */
interface ShellDialect {
  /** Expands to the words between the program's name and the word being completed. */
  readonly earlierWords: string;
  /** Expands to the word before the one being completed. */
  readonly lastWord: string;
  /** Returns the command that completes the value of an option. */
  readonly offerValue: (offer: ValueCompletion) => string;
}

/**
 * The part that bash and zsh share. It sets `$at` to the command path, skipping the values of options. If the previous
 * word is an option that takes a value, it completes that value and returns from the shell function.
 */
function walkLines(
  { transitions, valueOptions, valueFlags }: CompletionModel,
  { earlierWords, lastWord, offerValue }: ShellDialect,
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
    // A pattern such as /ctl/*' --output' matches the option in the command that declares it, and in those below.
    ...valueOptions.map(({ path, names, offer }) =>
      `    ${names.map((name) => `${path}/*' ${name}'`).join("|")}) ${offerValue(offer)}; return ;;`
    ),
    "  esac",
  ];
}

function bashScript(model: CompletionModel): string[] {
  return [
    "# bash completion for pgraft",
    "_pgraft() {",
    '  local cur="${COMP_WORDS[COMP_CWORD]}" at= skip= word candidates=',
    ...walkLines(model, {
      earlierWords: '"${COMP_WORDS[@]:1:COMP_CWORD-1}"',
      lastWord: "${COMP_WORDS[COMP_CWORD-1]}",
      offerValue: (offer) => {
        const source = offer === "files" ? "-f" : `-W ${quoteShellWord(offeredWords(offer))}`;
        return `mapfile -t COMPREPLY < <(compgen ${source} -- "$cur")`;
      },
    }),
    '  case "$at" in',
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
    ...walkLines(model, {
      earlierWords: '"${(@)words[2,CURRENT-1]}"',
      lastWord: "${words[CURRENT-1]}",
      offerValue: (offer) => offer === "files" ? "_files" : `compadd -- ${offeredWords(offer)}`.trimEnd(),
    }),
    '  case "$at" in',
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

/** Translates a word into arguments of fish's `complete`: a long option, a short option, or a plain word. */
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
