type Node = Deno.lint.Node;

/** The texts of one source file. `…` stands for a part that is computed. */
export interface SourceTexts {
  /** Every string. */
  readonly all: string[];
  /** Warnings, errors, waits of members, and codes. */
  readonly reported: string[];
  /** The code of each reported message whose text is not in this file. */
  readonly indirect: string[];
}

/** Calls whose first argument is reported. */
const REPORTING_CALL = /(?:^|\.)warn$|\.(?:warning|error|fatal)$|^LOG\[/;
const GRAVE_LEVEL = /^(?:warning|error|fatal)$/;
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
  const found: SourceTexts = { all: [], reported: [], indirect: [] };
  const collect = (node: Node): void => void found.all.push(...textsOf(node));
  function report(message: Node | undefined): void {
    if (!message) return;
    for (const text of resolvedTextsOf(message)) {
      if (text === "…") found.indirect.push(code.slice(...message.range));
      else found.reported.push(text);
    }
  }
  const visitor: Deno.lint.LintVisitor = {
    Literal: collect,
    TemplateLiteral: collect,
    BinaryExpression: collect,
    CallExpression({ callee, arguments: args }): void {
      const name = code.slice(...callee.range);
      if (REPORTING_CALL.test(name)) return report(args[0]);
      if (name === "recordFailure") return report(args.at(-1));
      const at = /\blog\w*$/.test(name) ? args.findIndex(isGrave) : -1;
      if (at >= 0) report(args[at + 1]);
    },
    // A member's trouble is reported too.
    'FunctionDeclaration[id.name="describeTrouble"] ReturnStatement'({ argument }: Deno.lint.ReturnStatement): void {
      report(argument ?? undefined);
    },
    ObjectExpression(node): void {
      const fields = propertiesOf(node);
      const level = fields.get("level");
      if (!level || !isGrave(level)) return;
      report(fields.get("rawMessage") ?? fields.get("message"));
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
