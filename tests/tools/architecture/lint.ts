/**
 * The rules of the house, as a plugin of `deno lint`. Import cycles need the whole graph: see `imports_test.ts`.
 *
 * @module
 */
import { posix } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import {
  FUNCTIONS_THAT_USE_FILES,
  HARMLESS_DELETIONS,
  isListed,
  MAY_DETACH,
  MAY_USE_FILES,
  PRIVILEGED_FILES,
  PURE,
  UNQUALIFIED_SQL,
} from "./listed_paths.ts";

type Node = Deno.lint.Node;
type Report = (node: Node, message: string) => void;

/** What each top-level folder may import. A folder that is not listed may not exist. */
const ARROWS: Readonly<Record<string, readonly string[]>> = {
  "main.ts": ["cli", "base"],
  cli: ["server", "pg", "base"],
  server: ["raft", "pg", "base"],
  raft: ["base"],
  pg: ["base"],
  base: [],
  deploy: ["cli", "server", "pg", "base"],
  docs: ["server", "raft", "pg", "base"],
  tests: ["main.ts", "cli", "server", "raft", "pg", "base", "deploy", "docs"],
};

/** The folders of `server/`. Each imports only those before it. The files directly in `server/` are the wiring. */
const SERVER_FOLDERS = [
  "platform",
  "postgres",
  "ha",
  "status",
  "cluster_config",
  "operations",
  "upgrade",
  "members",
  "backup",
  "router",
  "catalog",
  "warming",
  "health",
  "kv",
  "sql",
  "compat",
  "adopt",
  "api",
  "web_ui",
];

const SHIPPED = /^(?:main\.ts$|(?:base|cli|pg|raft|server)\/)/;
/** The folders that shipped code enters through their `mod.ts`. */
const MODULE = /^(?:base|pg\/backup\/\w+|(?:raft|pg)\/\w+|raft)\//;
const KIT_FILE_NAME = /(?:[/_](?:kit|fixtures)|\/test_\w+)\.ts$/;

const IMPURE_NAMES = /^(?:Date\.now|Math\.random|Deno|performance|crypto|setTimeout|setInterval|fetch|Promise)$/;

const PRIVILEGED_NAMES = /^(?:[lf]?chown(?:Sync)?|set(?:re|res|fs|e)?[ug]id|(?:init|set)groups)$/;

/** Calls that root may not make, because the node's user could have tampered with the path. */
const FILE_CALLS =
  /^(?:Deno\.(?:Command|(?:open|create|read|write|copyFile|mkdir|rename|chmod|truncate|symlink|link)\w*|remove(?:Sync)?)|readTextFileIfExists|writeFileDurably)$/;

/** Handlers that only turn an error into a value. */
const CONVERTERS = /^(?:messageOf|String|Boolean|Function\.prototype)$/;

const DESTROYING_CALLS =
  /^(?:removeIfExists|Deno\.remove(?:Sync)?|(?:fs\.)?(?:rm|rmdir|unlink)(?:Sync)?|store\.remove|.*\.(?:truncate\w*|removeMember))$/;
/** The arguments that name neither data nor WAL: signals, locks, sockets, settings, markers and drafts. */
const HARMLESS_TARGET = /\.(?:signal|pid|lock|conf|ready|done)["`]|^draft$|[a-z]File$|^socket$|[mM]arker|[A-Z]_FILE\b/;

/** Lines inside tables and switches do not count. Tests and their kits are exempt. */
const MAX_FILE_LINES = 1000;
const MAX_FUNCTION_LINES = 120;

/** The start of an SQL statement. Only all-lowercase or all-uppercase keywords match, which excludes sentences. */
const SQL = /^\s*(?:select|insert into|update|delete from|do \$|SELECT|INSERT INTO|UPDATE|DELETE FROM|DO \$)(?=\s|\$)/;
const SQL_STRING = /'(?:[^']|'')*'/g;
const UNQUALIFIED_NAMES = [
  // A function call. A name after `as` is an alias with a column list.
  /(?<![\w.$"]|\bas\s+)([a-z_]\w*)\s*\(/gi,
  // A type in a cast.
  /::\s*([a-z_]\w*)(?![\w.])/gi,
  // A relation. Excludes `is distinct from` and `extract(epoch from …)`.
  /(?<!\b(?:distinct|epoch)\s+)\b(?:from|join|insert into|update)\s+([a-z_]\w*)(?![\w.(])/gi,
];
/** SQL keywords that may precede a parenthesis, and types built into the grammar. Neither uses the search path. */
const SQL_GRAMMAR = new Set(
  ("all and any array as by case coalesce distinct else exists extract filter from greatest group in into join lateral " +
    "least not nullif on operator or over row select set then union update using values when where with " +
    "bigint bit boolean int integer smallint").split(" "),
);

/** One import of a file. */
export interface Import {
  readonly node: Node;
  readonly specifier: string;
  /** The path inside the repository; null for a package or a built-in. */
  readonly target: string | null;
  /** Loaded on demand: by `import()`, or by URL for a worker or a child process. */
  readonly isDynamic: boolean;
}

/** Visits the imports of the file at `path`, also those of types. */
export function visitImports(path: string, found: (one: Import) => void): Deno.lint.LintVisitor {
  const add = (node: Node | null | undefined, isDynamic: boolean, form = /./): void => {
    if (node?.type !== "Literal" || typeof node.value !== "string" || !form.test(node.value)) return;
    const specifier = node.value;
    const target = specifier.startsWith(".") ? posix.join(posix.dirname(path), specifier) : null;
    found({ node, specifier, target, isDynamic });
  };
  const byUrl = ({ callee, arguments: [first] }: Deno.lint.NewExpression | Deno.lint.CallExpression): void => {
    const isResolve = callee.type === "MemberExpression" && callee.object.type === "MetaProperty";
    if (isResolve || nameOf(callee) === "URL") add(first, true, /^\..*\.ts$/);
  };
  return {
    ImportDeclaration: ({ source }) => add(source, false),
    ExportAllDeclaration: ({ source }) => add(source, false),
    ExportNamedDeclaration: ({ source }) => add(source, false),
    ImportExpression: ({ source }) => add(source, true),
    TSImportType: ({ argument }) => add(argument.type === "TSLiteralType" ? argument.literal : argument, true),
    NewExpression: byUrl,
    CallExpression: byUrl,
  };
}

/** The name of an identifier, or of a member such as `Date.now`; else empty. */
function nameOf(node: Node): string {
  if (node.type === "ChainExpression") return nameOf(node.expression);
  if (node.type === "MemberExpression") {
    return `${nameOf(node.object)}.${nameOf(node.property)}`;
  }
  return node.type === "Identifier" ? node.name : "";
}

function visitNames(
  found: (node: Deno.lint.Identifier | Deno.lint.MemberExpression, name: string) => void,
): Deno.lint.LintVisitor {
  return {
    Identifier: (node) => found(node, node.name),
    MemberExpression: (node) => found(node, nameOf(node).replace(/^globalThis\.(?=\w+\.)/, "")),
  };
}

export function isProduct(path: string): boolean {
  return SHIPPED.test(path) && !path.endsWith("_test.ts");
}

function topOf(path: string): string {
  return path.replace(/\/.*/, "");
}

function serverFolderOf(path: string): string | undefined {
  return /^server\/(\w+)\//.exec(path)?.[1];
}

function misplaced(path: string): string | null {
  const folder = serverFolderOf(path);
  if (!(topOf(path) in ARROWS)) return `${topOf(path)} is not listed in ARROWS`;
  if (KIT_FILE_NAME.test(path) && !path.startsWith("tests/kits/")) {
    return "A test kit belongs in tests/kits/";
  }
  if (folder !== undefined && !SERVER_FOLDERS.includes(folder)) {
    return `server/${folder} is not listed in SERVER_FOLDERS`;
  }
  return null;
}

function forbiddenImport(path: string, { target, isDynamic }: Import): string | null {
  // Any file may import data, such as deno.json for the version.
  if (!target?.endsWith(".ts") || path.endsWith("_test.ts")) return null;
  const [from, to] = [topOf(path), topOf(target)];
  if (from !== to && !ARROWS[from]?.includes(to)) {
    return `${from} may not import ${to}`;
  }
  const module = MODULE.exec(target)?.[0];
  if (module && isProduct(path) && !isDynamic && !path.startsWith(module) && target !== `${module}mod.ts`) {
    return `Import ${target} through ${module}mod.ts`;
  }
  const [own, other] = [serverFolderOf(path), serverFolderOf(target)];
  if (own === undefined || to !== "server") return null;
  if (other === undefined) {
    return `server/${own} may not import the wiring in ${target}`;
  }
  return SERVER_FOLDERS.indexOf(other) > SERVER_FOLDERS.indexOf(own)
    ? `server/${own} may not import server/${other}`
    : null;
}

function layout(path: string, report: Report): Deno.lint.LintVisitor {
  return {
    Program(node): void {
      const message = misplaced(path);
      if (message) report(node, message);
    },
    ...visitImports(path, (one) => {
      const message = forbiddenImport(path, one);
      if (message) report(one.node, message);
    }),
  };
}

function purity(path: string, report: Report): Deno.lint.LintVisitor {
  if (!isListed(path, PURE) || !isProduct(path)) return {};
  const refuse = (node: Node, name: string): void => report(node, `A pure folder may not use ${name}`);
  const refuseAsync = (node: Node & { async: boolean }): void => void (node.async && refuse(node, "async"));
  return {
    ...visitImports(path, ({ node, specifier, target }) => {
      if (target === null || !isListed(target, PURE) && topOf(target) !== "base") {
        refuse(node, specifier);
      }
    }),
    ...visitNames((node, name) => IMPURE_NAMES.test(name) && refuse(node, name)),
    FunctionDeclaration: refuseAsync,
    FunctionExpression: refuseAsync,
    ArrowFunctionExpression: refuseAsync,
    AwaitExpression: (node) => refuse(node, "await"),
  };
}

function privilegedCalls(path: string, report: Report): Deno.lint.LintVisitor {
  if (!isProduct(path) || PRIVILEGED_FILES.includes(path)) return {};
  const refuse = (node: Node, name: string): void =>
    report(node, `Only ${PRIVILEGED_FILES.join(" and ")} may use ${name}`);
  /** Changing only the group is allowed: any user may assign a file to one of their own groups. */
  let groupChangeEnd = 0;
  return {
    CallExpression({ callee, arguments: [, owner] }): void {
      if (/chown/.test(nameOf(callee)) && owner?.type === "Literal" && owner.value === null) {
        groupChangeEnd = callee.range[1];
      }
    },
    Identifier(node): void {
      if (PRIVILEGED_NAMES.test(node.name) && node.range[1] !== groupChangeEnd) refuse(node, node.name);
    },
    Property(node): void {
      if (nameOf(node.key) === "uid" && /\w\.uid$/.test(nameOf(node.value))) {
        refuse(node, "a child's uid");
      }
    },
  };
}

function filesAsRoot(path: string, report: Report): Deno.lint.LintVisitor {
  if (!isProduct(path) || isListed(path, MAY_USE_FILES)) {
    return {};
  }
  let exemptUntil = 0;
  return {
    ImportDeclaration: ({ range }) => void (exemptUntil = range[1]),
    FunctionDeclaration({ id, range }): void {
      if (id && FUNCTIONS_THAT_USE_FILES[path]?.includes(id.name)) exemptUntil = range[1];
    },
    ...visitNames((node, name) => {
      if (FILE_CALLS.test(name) && node.range[0] >= exemptUntil) {
        report(node, `Code that root runs may not use ${name}`);
      }
    }),
  };
}

function destroyGate(path: string, report: Report, text: string): Deno.lint.LintVisitor {
  if (!isProduct(path)) return {};
  let gateEnd = 0;
  return {
    CallExpression(node): void {
      const name = nameOf(node.callee);
      if (name === "destroy") gateEnd = Math.max(gateEnd, node.range[1]);
      if (!DESTROYING_CALLS.test(name) || node.range[0] < gateEnd) return;
      const target = node.arguments[0] ? text.slice(...node.arguments[0].range) : "";
      if (HARMLESS_TARGET.test(target) || HARMLESS_DELETIONS[path]?.includes(target)) return;
      report(node, `${name} may destroy the only good copy: call it in destroy(), or use destroyPath()`);
    },
  };
}

/** The agent's sessions set `search_path`, so this is a second defense for a session that does not. */
function sqlSchemas(path: string, report: Report): Deno.lint.LintVisitor {
  if (isListed(path, UNQUALIFIED_SQL) || !isProduct(path)) return {};
  const check = (node: Node, text: unknown): void => {
    if (typeof text !== "string" || !SQL.test(text)) return;
    // Ignore string literals, but still check the bodies of DO blocks.
    const sql = text.replaceAll(SQL_STRING, "''");
    const names = UNQUALIFIED_NAMES.flatMap((pattern) =>
      Array.from(sql.matchAll(pattern), ([, name = ""]) => name.toLowerCase())
    );
    for (const name of new Set(names).difference(SQL_GRAMMAR)) {
      report(node, `SQL names no schema for ${name}`);
    }
  };
  return {
    Literal: (node) => check(node, node.value),
    TemplateLiteral: (node) => check(node, node.quasis.map(({ cooked }) => cooked).join("$0")),
  };
}

/** Deno wraps each link of `a?.b().c()` in a node of its own. */
function unwrap(node: Node): Node {
  return node.type === "ChainExpression" ? node.expression : node;
}

function parentOf({ parent }: Deno.lint.Expression): Node {
  return parent.type === "ChainExpression" ? parentOf(parent) : parent;
}

/** The `a.b` of a call `a.b()`; else null. */
function memberOf(node: Node): Deno.lint.MemberExpression | null {
  const call = unwrap(node);
  const callee = call.type === "CallExpression" ? unwrap(call.callee) : null;
  return callee?.type === "MemberExpression" ? callee : null;
}

/** The name of the method that a node calls; else empty. */
function methodOf(node: Node): string {
  const member = memberOf(node);
  return member ? nameOf(member.property) : "";
}

function isChain(node: Node): boolean {
  return /^(?:then|catch|finally)$/.test(methodOf(node));
}

/** Whether a call, or the first link of a chain, starts something. `ended.then(…)` only listens to what runs. */
function startsWork(node: Node): boolean {
  const [call, member] = [unwrap(node), memberOf(node)];
  if (member && isChain(node)) return startsWork(member.object);
  return call.type === "CallExpression" && nameOf(call.callee) !== "endOf";
}

/** Whether evaluating it has no effect. */
function isInert(node: Node | null): boolean {
  switch (node?.type) {
    case undefined:
    case "Literal":
    case "Identifier":
      return true;
    case "ArrayExpression":
      return node.elements.length === 0;
    case "ObjectExpression":
      return node.properties.length === 0;
    case "UnaryExpression":
    case "ReturnStatement":
      return isInert(node.argument);
    case "ExpressionStatement":
    case "TSAsExpression":
      return isInert(node.expression);
    case "BlockStatement":
      return node.body.every(isInert);
    case "CallExpression":
      return (nameOf(node.callee) === "Promise.resolve" || CONVERTERS.test(nameOf(node.callee))) &&
        node.arguments.every(isInert);
    default:
      return false;
  }
}

/** Whether the body of a function gives its caller nothing to tell a failure by. */
function yieldsNothing(body: Node | null): boolean {
  if (body?.type === "BlockStatement") return body.body.every(yieldsNothing);
  if (body?.type === "ReturnStatement") return yieldsNothing(body.argument);
  if (body?.type === "CallExpression") return nameOf(body.callee) === "Promise.resolve" && !body.arguments[0];
  if (body?.type === "UnaryExpression") return body.operator === "void";
  return body === null || body.type.endsWith("Statement") || nameOf(body) === "undefined";
}

/** Whether nobody reads the value of an expression. */
function isDiscarded(node: Deno.lint.Expression): boolean {
  const parent = parentOf(node);
  if (parent.type === "AwaitExpression") return isDiscarded(parent);
  if (parent.type === "MemberExpression") {
    const call = parentOf(parent);
    return call.type === "CallExpression" && methodOf(call) === "finally" && isDiscarded(call);
  }
  if (parent.type === "ArrowFunctionExpression") return /^(?:spawn|defer|onAbort)$/.test(methodOf(parent.parent));
  return parent.type === "ExpressionStatement" || parent.type === "UnaryExpression" && parent.operator === "void";
}

/**
 * Background work belongs to a `Scope`, and no error vanishes unseen. A handler may replace an error by a value that
 * is then read, as in `const size = await measure().catch(() => null)`.
 */
function ownedWork(path: string, report: Report): Deno.lint.LintVisitor {
  if (!isProduct(path)) return {};
  const swallows = (node: Node): void => report(node, "This hides every error: handle the expected one, or log it");
  const detaches = (node: Node): void => {
    if (!isListed(path, MAY_DETACH)) report(node, "Nobody waits for this: await it, or spawn it in a Scope");
  };
  /** The bodies of the file's named functions. */
  const bodies = new Map<string, Node | null>();
  const handlers: { readonly call: Deno.lint.CallExpression; readonly handler: Node }[] = [];
  const bodyOf = (node: Node | null): Node | undefined =>
    node?.type === "ArrowFunctionExpression" || node?.type === "FunctionExpression" ? node.body : undefined;
  const remember = (id: Node | null, body: Node | null | undefined): void => {
    if (id && body) bodies.set(nameOf(id), body);
  };
  return {
    FunctionDeclaration: ({ id, body }) => remember(id, body),
    VariableDeclarator: ({ id, init }) => remember(id, bodyOf(init)),
    CallExpression(call): void {
      const handler = call.arguments[["catch", "then"].indexOf(methodOf(call))];
      if (handler) handlers.push({ call, handler });
      const [first] = call.arguments;
      if (nameOf(call.callee) === "Promise.allSettled" && isDiscarded(call)) swallows(call);
      // Only a promise that has a name can give its error to somebody else.
      if (nameOf(call.callee) === "endOf" && first?.type === "CallExpression" && methodOf(first) !== "get") {
        swallows(call);
      }
    },
    TryStatement({ block, handler }): void {
      const awaits = block.body.some((one) =>
        one.type === "ExpressionStatement" && one.expression.type === "AwaitExpression"
      );
      if (awaits && handler?.body.body.length === 0) swallows(handler);
    },
    ExpressionStatement({ expression }): void {
      if (isChain(expression) && startsWork(expression)) detaches(expression);
    },
    UnaryExpression(node): void {
      const { operator, argument, parent } = node;
      if (operator !== "void" || !startsWork(argument)) return;
      // `() => void list.push(one)` only drops a value.
      const isPrivate = memberOf(argument)?.property.type === "PrivateIdentifier";
      if (parent.type === "ExpressionStatement" || isChain(argument) || isPrivate) detaches(node);
    },
    "Program:exit"(): void {
      for (const { call, handler } of handlers) {
        const body = bodyOf(handler) ?? bodies.get(nameOf(handler));
        const isHidden = body
          ? isInert(body) && (yieldsNothing(body) || isDiscarded(call))
          : CONVERTERS.test(nameOf(handler)) && isDiscarded(call);
        if (isHidden) swallows(handler);
      }
    },
  };
}

/** The formatter breaks a long template inside its placeholders, which tears the sentence apart. */
function wholePlaceholders(path: string, report: Report, text: string): Deno.lint.LintVisitor {
  if (!isProduct(path)) return {};
  return {
    TemplateLiteral({ expressions }): void {
      for (const one of expressions) {
        const opening = text.lastIndexOf("${", one.range[0] - 1);
        if (text[opening + 2] !== "\n") continue;
        report(one, "This placeholder is broken across lines: name the value first, or split the sentence");
      }
    },
  };
}

/** Conditional spreads and nested ternaries hide branches inside an expression. */
function plainBranches(path: string, report: Report): Deno.lint.LintVisitor {
  if (!isProduct(path)) return {};
  const isTernary = (node: Node): boolean => node.type === "ConditionalExpression";
  return {
    SpreadElement({ argument }): void {
      const isGuarded = argument.type === "LogicalExpression" && argument.operator === "&&";
      if (isGuarded || isTernary(argument)) report(argument, "Conditional spread: use an if statement");
    },
    ConditionalExpression(node): void {
      if ([node.test, node.consequent, node.alternate].some(isTernary)) {
        report(node, "Nested ternary: use early returns");
      }
    },
  };
}

function lengths(path: string, report: Report, text: string): Deno.lint.LintVisitor {
  if (path.endsWith("_test.ts") || path.startsWith("tests/kits/")) return {};
  const functions: Node[] = [];
  /** In the order of their starts. */
  const tables: Deno.lint.Range[] = [];
  const linesOf = (range: Deno.lint.Range): number => text.slice(...range).trimEnd().split("\n").length;
  const check = (node: Node, [start, end]: Deno.lint.Range, limit: number): void => {
    let lines = linesOf([start, end]);
    let at = start;
    for (const table of tables) {
      if (table[0] < at || table[1] > end) continue;
      lines -= Math.max(0, linesOf(table) - 2);
      at = table[1];
    }
    if (lines > limit) report(node, `${lines} lines, more than ${limit}`);
  };
  return {
    FunctionDeclaration: (node) => void functions.push(node),
    FunctionExpression: (node) => void functions.push(node),
    ArrowFunctionExpression: (node) => void functions.push(node),
    SwitchStatement: ({ range }) => void tables.push(range),
    ArrayExpression: ({ range }) => void tables.push(range),
    VariableDeclarator({ id, init }): void {
      if (init && /^[A-Z_]+$/.test(nameOf(id)) && text[init.range[0]] === "{") {
        tables.push(init.range);
      }
    },
    "Program:exit"(program): void {
      check(program, [0, text.length], MAX_FILE_LINES);
      for (const node of functions) check(node, node.range, MAX_FUNCTION_LINES);
    },
  };
}

function rule(visitor: (path: string, report: Report, text: string) => Deno.lint.LintVisitor): Deno.lint.Rule {
  return {
    create: (context) =>
      visitor(
        posix.relative(REPOSITORY_ROOT, context.filename),
        (node, message) => context.report({ node, message }),
        context.sourceCode.text,
      ),
  };
}

const plugin: Deno.lint.Plugin = {
  name: "house",
  rules: {
    layout: rule(layout),
    purity: rule(purity),
    "privileged-calls": rule(privilegedCalls),
    "files-as-root": rule(filesAsRoot),
    "destroy-gate": rule(destroyGate),
    "sql-schemas": rule(sqlSchemas),
    "owned-work": rule(ownedWork),
    "whole-placeholders": rule(wholePlaceholders),
    "plain-branches": rule(plainBranches),
    lengths: rule(lengths),
  },
};

export default plugin;
