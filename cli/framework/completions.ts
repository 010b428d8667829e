import type { ValueCompletion } from "../../base/mod.ts";
import { type CommandNode, longOptionName } from "./command.ts";
import { compact, quoteShell } from "./io.ts";

/** The shells that have a completion script. */
export const SHELLS = ["bash", "zsh", "fish"] as const;

/** The data from which each shell's script is generated. A place is a command path such as `/ctl/kv`. */
interface CompletionModel {
  /** The words that may follow each place. */
  readonly places: readonly { readonly at: string; readonly candidates: readonly Candidate[] }[];
  /** From a place plus one word to the resulting place. */
  readonly steps: readonly (readonly [from: string, to: string])[];
  readonly takers: readonly ValueOption[];
  /** The names of all options that take a value. */
  readonly skipped: readonly string[];
}

type Candidate = readonly [word: string, help: string];

/** An option whose value is the next word. */
interface ValueOption {
  /** The place that declares it. Another command may use its name for other values. */
  readonly at: string;
  readonly names: readonly string[];
  readonly offer: ValueCompletion;
}

function placeOf({ row }: CommandNode): string {
  return row.path && `/${row.path.replaceAll(" ", "/")}`;
}

function candidatesAt(node: CommandNode): Candidate[] {
  const { row, args, options, parent } = node;
  return [
    ...node.offered().map(([word, { row }]): Candidate => [word, row.summary]),
    ...args.flatMap(({ type: { offer = [] }, help }) =>
      typeof offer === "string" ? [] : offer.map((word): Candidate => [word, help])
    ),
    ...Object.entries(options).map(([key, { help }]): Candidate => [longOptionName(key), help]),
    ...row.settingFlags?.names.map((word): Candidate => [word, "Setting"]) ?? [],
    ["--help", "Print this help"],
    ...parent ? [] : [["--version", "Print the version"] as const],
  ];
}

function buildModel(nodes: readonly CommandNode[]): CompletionModel {
  const takers = nodes.flatMap((node) =>
    node.ownOptions().flatMap(([key, { type, isValueOptional, short }]) =>
      !type || isValueOptional ? [] : {
        at: placeOf(node),
        names: compact([longOptionName(key), short && `-${short}`]),
        offer: type.offer ?? "nothing",
      }
    )
  );
  return {
    places: nodes.map((node) => ({ at: placeOf(node), candidates: candidatesAt(node) })),
    steps: nodes.flatMap((node) =>
      [...node.children, ...node.aliases].map(([word, to]) => [`${placeOf(node)}/${word}`, placeOf(to)] as const)
    ),
    takers,
    skipped: [...new Set(takers.flatMap(({ names }) => names))],
  };
}

function quoteFish(text: string): string {
  return `'${text.replaceAll(/[\\']/g, "\\$&")}'`;
}

function offeredWords(offer: ValueCompletion): string {
  return typeof offer === "string" ? "" : offer.join(" ");
}

/** The part that bash and zsh share: it finds the place, and completes the value of an option with `offerValue`. */
function walkLines(
  { steps, takers, skipped }: CompletionModel,
  earlierWords: string,
  lastWord: string,
  offerValue: (offer: ValueCompletion) => string,
): string[] {
  return [
    `  for word in ${earlierWords}; do`,
    "    if [[ -n $skip ]]; then skip=; continue; fi",
    `    case "$word" in ${skipped.join("|")}) skip=1; continue ;; esac`,
    '    case "$at/$word" in',
    ...steps.map(([from, to]) => `      ${quoteShell(from)}) at=${quoteShell(to)} ;;`),
    "    esac",
    "  done",
    `  case "$at/ ${lastWord}" in`,
    ...takers.map(({ at, names, offer }) =>
      `    ${names.map((name) => `${at}/*' ${name}'`).join("|")}) ${offerValue(offer)}; return ;;`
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
    ...model.places.map(({ at, candidates }) =>
      `    ${quoteShell(at)}) candidates=${quoteShell(candidates.map(([word]) => word).join(" "))} ;;`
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
    ...model.places.flatMap(({ at, candidates }) => [
      `    ${quoteShell(at)}) candidates=(`,
      ...candidates.map(([word, help]) => `      ${quoteShell(`${word.replaceAll(":", "\\:")}:${help}`)}`),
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

function fishScript({ steps, takers, places, skipped }: CompletionModel): string[] {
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
    `        if contains -- $word ${skipped.join(" ")}`,
    "            set skip 1",
    "            continue",
    "        end",
    '        switch "$at/$word"',
    ...steps.map(([from, to]) => `            case ${quoteFish(from)}; set at ${quoteFish(to)}`),
    "        end",
    "    end",
    "    echo $at",
    "end",
    "complete -c pgraft -f",
    ...takers.map(({ at, names, offer }) => {
      const words = offeredWords(offer);
      const values = offer === "files" ? "-F" : `-f${words && ` -a ${quoteFish(words)}`}`;
      return `${complete(`string match -q "${at}/*" (__pgraft_at)/`)} ${names.map(fishWord).join(" ")} -r ${values}`;
    }),
    ...places.flatMap(({ at, candidates }) =>
      candidates.map(([word, help]) =>
        `${complete(`test (__pgraft_at)x = ${at}x`)} ${fishWord(word)} -d ${quoteFish(help)}`
      )
    ),
  ];
}

export function completionScript(shell: typeof SHELLS[number], root: CommandNode): string {
  const scripts = { bash: bashScript, zsh: zshScript, fish: fishScript };
  return `${scripts[shell](buildModel(root.list())).join("\n")}\n`;
}
