/** A source file, parsed only as far as the rules need. */
export interface Source {
  /**
   * The text with comments, strings and regular expressions replaced by spaces, which preserves positions. Quotes and
   * newlines are kept.
   */
  readonly code: string;
  /** The text with only the comments blanked. */
  readonly uncommented: string;
  /** The content of each plain string, by the position of its opening quote. */
  readonly strings: ReadonlyMap<number, string>;
  /** The text of each template, by the position of its opening quote; `$0` stands for each value in it. */
  readonly templates: ReadonlyMap<number, string>;
}

const TOKEN =
  /\/\/[^\n]*|\/\*[^]*?\*\/|"(?:[^"\\\n]|\\[^])*"|'(?:[^'\\\n]|\\[^])*'|[\w$]+|\s+|[^]/y;
const PATTERN = /\/(?:[^/\\[\n]|\\.|\[(?:[^\]\\\n]|\\.)*\])+\/[a-z]*/y;
const TEMPLATE_TEXT = /(?:[^`\\$]|\\[^]|\$(?!\{))*(?:`|\$\{)?/y;

/** After these keywords a slash starts a regular expression. After any other word it is a division. */
const BEFORE_PATTERN =
  /^(?:return|typeof|case|in|of|do|else|void|throw|new|await|yield)$/;

/**
 * Separates a source file into code, strings and templates.
 *
 * @param text The file's text.
 * @returns The parsed file.
 */
export function parseSource(text: string): Source {
  const strings = new Map<number, string>();
  const templates = new Map<number, string>();
  const openTemplates: number[] = [];
  const braces: Array<"block" | "template"> = [];
  let code = "";
  let uncommented = "";
  let before = "";
  while (code.length < text.length) {
    const at = code.length;
    const token = matchAt(TOKEN, text, at);
    if (token.startsWith("//") || token.startsWith("/*")) {
      code += blank(token);
      uncommented += text.slice(uncommented.length, at) + blank(token);
      continue;
    }
    if (/^\s/.test(token)) {
      code += token;
      continue;
    }
    if (token === "`" || token === "}" && braces.pop() === "template") {
      const rest = matchAt(TEMPLATE_TEXT, text, at + 1);
      const isCut = rest.endsWith("${");
      if (token === "`") openTemplates.push(at);
      const start = openTemplates.at(-1) ?? at;
      const said = isCut ? `${rest.slice(0, -2)}$0` : rest.slice(0, -1);
      templates.set(start, (templates.get(start) ?? "") + said);
      if (isCut) braces.push("template");
      else openTemplates.pop();
      code += token + blank(rest);
    } else if (token.length > 1 && /^["']/.test(token)) {
      strings.set(at, token.slice(1, -1));
      code += token.charAt(0) + blank(token.slice(1, -1)) + token.charAt(0);
    } else if (token === "/" && beginsPattern(before)) {
      code += blank(matchAt(PATTERN, text, at) || token);
    } else {
      if (token === "{") braces.push("block");
      code += token;
    }
    before = token;
  }
  uncommented += text.slice(uncommented.length);
  return { code, uncommented, strings, templates };
}

/**
 * Converts a position to a line number.
 *
 * @param text A text.
 * @param at A position in it.
 * @returns The number of the line that the position is on, from 1.
 */
export function lineAt(text: string, at: number): number {
  return text.slice(0, at).split("\n").length;
}

function matchAt(pattern: RegExp, text: string, at: number): string {
  pattern.lastIndex = at;
  return pattern.exec(text)?.[0] ?? "";
}

function blank(text: string): string {
  return text.replaceAll(/[^\n]/g, " ");
}

function beginsPattern(before: string): boolean {
  if (before === "" || BEFORE_PATTERN.test(before)) return true;
  return !/^[\w$)\]}"'`]/.test(before);
}
