/**
 * Counts the work of code that reads text. V8 does not tell how long a regular expression backtracks, so each match is
 * repeated by a plain backtracking matcher that counts, and whose result must be V8's.
 *
 * @module
 */
import { present } from "../../base/mod.ts";

/** Jumps are relative, so that programs can be joined and repeated. */
type Instruction =
  /** One character, or with a width of 0 an anchor or a lookbehind. */
  | { readonly op: "test"; readonly sticky: RegExp; readonly width: number; readonly known: boolean[] }
  | { readonly op: "ahead"; readonly program: Program; readonly isWanted: boolean }
  | { readonly op: "fork"; readonly first: number; readonly second: number }
  | { readonly op: "jump"; readonly by: number };
type Program = readonly Instruction[];

const EXEC = RegExp.prototype.exec;
const TOKEN =
  /\(\?<[=!][^)]*\)|\(\?[:=!]|\[(?:\\.|[^\]\\])*\]|\\x..|\\u....|\\[pP]\{\w+\}|\\.|(?:[*+?]|\{\d+(?:,\d*)?\})\??|[^]/g;
/** The methods of a string that may read all of it. */
const SCANS = ["includes", "split", "replaceAll", "toLowerCase"] as const;

function repeat(body: Program, quantifier: string): Program {
  const [, low = "", high = low] = /\{(\d+)(?:,(\d*))?/.exec(quantifier) ?? [];
  const [min = 0, max = 0] = { "*": [0, Infinity], "+": [1, Infinity], "?": [0, 1] }[quantifier.charAt(0)] ??
    [Number(low), Number(high || Infinity)];
  const fork = (skip: number): Instruction =>
    /.\?$/.test(quantifier) ? { op: "fork", first: skip, second: 1 } : { op: "fork", first: 1, second: skip };
  let rest: Program = max === Infinity ? [fork(body.length + 2), ...body, { op: "jump", by: -body.length - 1 }] : [];
  for (let left = max - min; left > 0 && left < Infinity; left--) {
    rest = [fork(body.length + rest.length + 1), ...body, ...rest];
  }
  return [...Array.from({ length: min }, () => body).flat(), ...rest];
}

/** Takes tokens up to the end of their group. */
function compile(tokens: string[], flags: string): Program {
  const parts: Program[] = [];
  for (let token; (token = tokens.shift()) && token !== ")";) {
    if (token === "|") {
      const [left, right] = [parts.flat(), compile(tokens, flags)];
      return [
        { op: "fork", first: 1, second: left.length + 2 },
        ...left,
        { op: "jump", by: right.length + 1 },
        ...right,
      ];
    }
    if (/^(?:[*+?]|\{\d)/.test(token)) parts.push(repeat(present(parts.pop(), "what is repeated"), token));
    else if (token === "(" || token === "(?:") parts.push(compile(tokens, flags));
    else if (token === "(?=" || token === "(?!") {
      parts.push([{ op: "ahead", program: compile(tokens, flags), isWanted: token === "(?=" }]);
    } else {
      const width = /^(?:[$^(]|\\[bB])/.test(token) ? 0 : 1;
      parts.push([{ op: "test", sticky: new RegExp(token, `${flags}y`), width, known: [] }]);
    }
  }
  return parts.flat();
}

const programs = new Map<string, Program>();
let steps = 0;

/** Returns the end of a match that begins at `start`; -1 for none. */
function matchAt(program: Program, text: string, start: number): number {
  const choices: number[] = [];
  for (let [pc, at] = [0, start];; steps++) {
    const one = program[pc];
    if (!one) return at;
    let holds = true;
    if (one.op === "test") {
      const code = one.width > 0 && at < text.length ? text.charCodeAt(at) : -1;
      holds = one.known[code] ?? (one.sticky.lastIndex = at, EXEC.call(one.sticky, text) !== null);
      if (code >= 0) one.known[code] = holds;
      at += one.width;
    } else if (one.op === "ahead") holds = matchAt(one.program, text, at) >= 0 === one.isWanted;
    else if (one.op === "fork") choices.push(pc + one.second, at);
    pc += one.op === "fork" ? one.first : one.op === "jump" ? one.by : 1;
    if (holds) continue;
    if (choices.length === 0) return -1;
    at = choices.pop() ?? 0;
    pc = choices.pop() ?? 0;
  }
}

function countingExec(this: RegExp, text: string): RegExpExecArray | null {
  RegExp.prototype.exec = EXEC;
  const { source, flags, lastIndex } = this;
  const program = programs.get(`${this}`) ?? compile(source.match(TOKEN) ?? [], flags.replace(/[gy]/g, ""));
  programs.set(`${this}`, program);
  let end = -1;
  for (let at = this.global || this.sticky ? lastIndex : 0; at <= text.length && end < 0; at++) {
    end = matchAt(program, text, at);
    if (this.sticky) break;
  }
  const found = EXEC.call(this, text);
  if (end !== (found ? found.index + found[0].length : -1)) throw new Error(`The counting matcher misreads ${this}`);
  RegExp.prototype.exec = countingExec;
  return found;
}

/** Runs a function, and returns the steps of its regular expressions and the characters that its strings have scanned. */
export function countSteps(run: () => unknown): number {
  const originals = Object.fromEntries(SCANS.map((name) => [name, String.prototype[name]]));
  for (const [name, original] of Object.entries(originals)) {
    Reflect.set(String.prototype, name, function (this: string, ...given: unknown[]): unknown {
      steps += this.length;
      return Reflect.apply(original, this, given);
    });
  }
  RegExp.prototype.exec = countingExec;
  steps = 0;
  try {
    run();
    return steps;
  } finally {
    RegExp.prototype.exec = EXEC;
    Object.assign(String.prototype, originals);
  }
}
