type Node = Deno.lint.Node;

/** The texts of one source file. `…` stands for a part that is computed. */
export interface SourceTexts {
  /** Every string. */
  readonly all: string[];
  /** The codes of logged warnings and errors, other codes, library warnings, and waits of members. */
  readonly reported: string[];
  /** The codes of log events at any level. */
  readonly logCodes: string[];
  /** The names of their fields. */
  readonly logFields: string[];
  /** The expression of each reported message whose text is not in this file. */
  readonly indirect: string[];
}

/** A library's callback, whose text becomes the `reason` of an event. */
const WARN_CALL = /(?:^|\.)warn$/;
/** A logger's method that takes the code first. */
const LEVEL_CALL = /^(?:[A-Z_]+|log|logger\(.*\))\.(info|warning|error|fatal)$/;
/** A function that takes the level, and then the code. */
const LOG_CALL = /(?:^|\.)log$/;
/** A computed level may be a warning. */
const GRAVE_LEVEL = /^(?:warning|error|fatal|…)$/;
/** The tables whose keys or items reach operators as codes. */
const CODE_TABLES: readonly string[] = ["PROBLEM_STATUS", "CLIENT_REFUSAL_REASONS", "HANDSHAKE_REFUSALS"];

/** Finds the value of a variable in the blocks around its use. */
function valueOf(name: string, at: Node): Node | null {
  if (at.type === "BlockStatement" || at.type === "Program") {
    const statements: Node[] = at.body;
    const found = statements.map((one) => one.type === "ExportNamedDeclaration" ? one.declaration : one).flatMap((
      one,
    ) => one?.type === "VariableDeclaration" ? one.declarations : []).find(({ id }) =>
      id.type === "Identifier" && id.name === name
    );
    if (found) return found.init;
  }
  return at.type === "Program" ? null : valueOf(name, (at as { parent: Node }).parent);
}

/** Lists the texts that an expression can have. */
function textsOf(node: Node | null): string[] {
  switch (node?.type) {
    case "Literal":
      return [String(node.value)];
    case "TemplateLiteral":
      return [node.quasis.map(({ cooked }) => cooked).join("…")];
    case "ConditionalExpression":
      return [node.consequent, node.alternate].flatMap(textsOf);
    case "BinaryExpression":
      return node.operator === "+"
        ? textsOf(node.left).flatMap((left) => textsOf(node.right).map((right) => left + right))
        : ["…"];
    default:
      return ["…"];
  }
}

function resolvedTextsOf(node: Node): string[] {
  return textsOf(node.type === "Identifier" ? valueOf(node.name, node) : node);
}

function isGrave(level: Node): boolean {
  return resolvedTextsOf(level).some((text) => GRAVE_LEVEL.test(text));
}

function propertiesOf(node: Deno.lint.ObjectExpression): Map<string, Node> {
  return new Map(
    node.properties.flatMap((one) =>
      one.type === "Property" && one.key.type === "Identifier" ? [[one.key.name, one.value]] : []
    ),
  );
}

function codesOf(node: Node | null): string[] {
  if (node?.type === "TSAsExpression" || node?.type === "TSSatisfiesExpression") return codesOf(node.expression);
  if (node?.type === "ArrayExpression") return node.elements.flatMap(textsOf);
  if (node?.type === "ObjectExpression") return [...propertiesOf(node).keys()];
  throw new Error("A table of codes must be an array or an object");
}

/** Finds the texts in TypeScript code. Deno lends its parser only to `deno test`. */
export function findSourceTexts(code: string): SourceTexts {
  const found: SourceTexts = { all: [], reported: [], indirect: [], logCodes: [], logFields: [] };
  const collect = (node: Node): void => void found.all.push(...textsOf(node));
  function report(message: Node | undefined): void {
    if (!message) return;
    for (const text of resolvedTextsOf(message)) {
      if (text === "…") found.indirect.push(code.slice(...message.range));
      else found.reported.push(text);
    }
  }
  function recordEvent(needsEntry: boolean, eventCode?: Node, fields?: Node): void {
    if (!eventCode) return;
    found.logCodes.push(...resolvedTextsOf(eventCode).filter((text) => text !== "…"));
    if (needsEntry) report(eventCode);
    const object = fields?.type === "Identifier" ? valueOf(fields.name, fields) : fields;
    if (object?.type === "ObjectExpression") found.logFields.push(...propertiesOf(object).keys());
  }
  const visitor: Deno.lint.LintVisitor = {
    Literal: collect,
    TemplateLiteral: collect,
    BinaryExpression: collect,
    CallExpression({ callee, arguments: args }): void {
      const name = code.slice(...callee.range);
      const [first, second, third, fourth] = args;
      const [, level] = LEVEL_CALL.exec(name) ?? [];
      if (level) recordEvent(GRAVE_LEVEL.test(level), first, third);
      else if (LOG_CALL.test(name) && first && third) recordEvent(isGrave(first), second, fourth);
      else if (WARN_CALL.test(name)) report(first);
    },
    // A member's trouble is reported too.
    'FunctionDeclaration[id.name="describeTrouble"] ReturnStatement'({ argument }: Deno.lint.ReturnStatement): void {
      report(argument ?? undefined);
    },
    // A LogTape record that is built without a logger.
    ObjectExpression(node): void {
      const fields = propertiesOf(node);
      const level = fields.get("level");
      const properties = fields.get("properties");
      if (!level || properties?.type !== "ObjectExpression") return;
      recordEvent(isGrave(level), propertiesOf(properties).get("code"), properties);
    },
    VariableDeclarator({ id, init }): void {
      if (id.type !== "Identifier" || !CODE_TABLES.includes(id.name)) return;
      found.reported.push(...codesOf(init));
    },
  };
  const rules = { find: { create: (): Deno.lint.LintVisitor => visitor } };
  Deno.lint.runPlugin({ name: "texts", rules }, "source.ts", code);
  return found;
}
