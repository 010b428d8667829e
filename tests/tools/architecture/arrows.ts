import { posix } from "node:path";
import type { Import } from "./imports.ts";
import {
  ARROWS,
  KITS_FOLDER,
  MAX_DOOR_DEPTH,
  PAST_DOORS,
  PURE_FOLDERS,
  PURE_MAY_IMPORT,
  SHIPPED,
} from "./rules.ts";

/** A violation of an architecture rule. */
export interface RuleViolation {
  /** The file. */
  readonly path: string;
  /** The line, from 1. */
  readonly line: number;
  /** The description of the violation. */
  readonly message: string;
}

/**
 * Checks for a test file.
 *
 * @param path A file.
 * @returns Whether the file is a test.
 */
export function isTest(path: string): boolean {
  return path.endsWith("_test.ts");
}

/**
 * Checks for code that only tests use.
 *
 * @param path A file.
 * @returns Whether the file is a test or a test kit.
 */
export function isForTests(path: string): boolean {
  return isTest(path) || isInFolder(path, KITS_FOLDER);
}

/**
 * Checks whether a file must be free of I/O, clocks and randomness.
 *
 * @param path A file.
 * @returns Whether the file is in a pure folder and is not a test.
 */
export function isPure(path: string): boolean {
  return !isTest(path) &&
    PURE_FOLDERS.some((folder) => isInFolder(path, folder));
}

/**
 * Checks one import against the rules for dependency direction, `mod.ts` entry points and purity.
 *
 * @param path The importing file.
 * @param one The import.
 * @param paths All files, used to find each folder's `mod.ts`.
 * @returns The violations.
 */
export function checkImport(
  path: string,
  one: Import,
  paths: ReadonlySet<string>,
): RuleViolation[] {
  const messages = [
    one.target === null ? null : wrongArrow(path, one.target),
    one.target === null ? null : pastDoor(path, one.target, paths),
    impureImport(path, one),
  ];
  return messages.filter((message) => message !== null)
    .map((message) => ({ path, line: one.line, message }));
}

function wrongArrow(path: string, target: string): string | null {
  const from = topOf(path);
  const to = topOf(target);
  const allowed = ARROWS.get(from);
  if (allowed === undefined) return `${from} is no folder of the house`;
  // Any folder may import data files, such as deno.json for the version.
  if (from === to || !target.endsWith(".ts")) return null;
  if (isTest(path) && !SHIPPED.test(target)) return null;
  return allowed.includes(to) ? null : `${from} may not import ${to}`;
}

function pastDoor(
  path: string,
  target: string,
  paths: ReadonlySet<string>,
): string | null {
  const folder = folderOf(target, paths);
  if (!target.endsWith(".ts") || folder === "." || isInFolder(path, folder)) {
    return null;
  }
  if (PAST_DOORS.some((one) => isInFolder(path, one))) return null;
  if (isTest(path) && isInFolder(target, folderOf(path, paths))) return null;
  if (!SHIPPED.test(target)) return null;
  const door = `${folder}/mod.ts`;
  if (target !== door) return `${target} is past the door ${door}`;
  const deep = folder.split("/").length > MAX_DOOR_DEPTH;
  return deep && topOf(path) !== topOf(target)
    ? `${door} is a door inside ${topOf(target)} only`
    : null;
}

function impureImport(path: string, one: Import): string | null {
  if (!isPure(path)) return null;
  const { specifier, target } = one;
  const allowed = [...PURE_FOLDERS, ...PURE_MAY_IMPORT];
  if (
    target !== null &&
    allowed.some((folder) => isInFolder(target, folder))
  ) {
    return null;
  }
  return `A pure folder may not import ${specifier}`;
}

function topOf(path: string): string {
  return path.split("/")[0] ?? path;
}

/** Returns the innermost folder with a `mod.ts`, else the top-level folder. "." for files in the root. */
function folderOf(path: string, paths: ReadonlySet<string>): string {
  let folder = posix.dirname(path);
  while (folder.includes("/") && !paths.has(`${folder}/mod.ts`)) {
    folder = posix.dirname(folder);
  }
  return folder;
}

/** Returns whether a file is in a folder or below it. */
export function isInFolder(path: string, folder: string): boolean {
  return path.startsWith(`${folder}/`);
}
