/**
 * Limits what a standalone router reports, where it enters a node. Anyone with a router's token can send anything, and
 * the texts end up on terminals, in SQL results and, through the webhook, in chat rooms.
 *
 * Values are cut instead of rejected, because a rejected poll would take the routes from a router that works.
 *
 * @module
 */
import { escapeCodeUnit } from "../../base/mod.ts";
import type { SessionAnswer, SessionQuery } from "./data_path/questions.ts";
import { MAX_ERROR_LENGTH } from "./self_test/schemas.ts";

/** Control and invisible characters, line separators, and what begins a mention, a link or code in a chat. */
const UNSAFE = /[\p{Cc}\p{Cf}\u2028\u2029<>`@]|(?<=\])\(/gu;
const VERSION = /^[\w.+-]{1,64}$/;
/** An IP address, perhaps with a zone or a port. */
const CLIENT_ADDRESS = /^[\w.:%[\]-]{1,80}$/;
const SURVEY_REASON = /^[a-z_]{1,40}$/;
const MAX_SESSIONS = 1_000_000;
/** How many of a dry run's lines the routers of one token can write. */
const MAX_SURVEY_LINES = 20;
const MAX_CANCEL_MEMBERS = 64;

type SurveyLine = SessionAnswer["survey"][number];

/** Escapes a router's text, and cuts it to one short line. */
export function safeText(text: string): string {
  return text.replaceAll(UNSAFE, escapeCodeUnit).slice(0, MAX_ERROR_LENGTH).toWellFormed();
}

/** Returns a router's version; null unless it looks like one. */
export function safeVersion(version: string | undefined): string | null {
  return version !== undefined && VERSION.test(version) ? version : null;
}

/** Limits a number of sessions, so that sums stay exact. */
export function safeCount(count: number): number {
  return Math.min(count, MAX_SESSIONS);
}

/** Keeps the part of a router's answer that was asked for, and signs each of its texts with the router's name. */
export function safeAnswer(answer: SessionAnswer, query: SessionQuery, routerName: string): SessionAnswer {
  const backends = new Set(query.kind === "clients" ? query.backends : []);
  const clients = Object.entries(answer.clients).filter(([backend, address]) =>
    backends.has(backend) && CLIENT_ADDRESS.test(address)
  );
  return {
    ...answer,
    survey: query.kind === "survey" ? answer.survey.map((line) => safeSurveyLine(line, routerName)) : [],
    clients: Object.fromEntries(clients),
    members: answer.members.slice(0, MAX_CANCEL_MEMBERS),
  };
}

/** Lines are merged by their text. Only the movable sessions have none, so no line can displace that count. */
function safeSurveyLine({ reason, text, count }: SurveyLine, routerName: string): SurveyLine {
  if (reason === "movable") return { reason, text: "", count: safeCount(count) };
  return {
    reason: SURVEY_REASON.test(reason) ? reason : "other",
    text: `${safeText(text)}, on the router at ${routerName}`,
    count: safeCount(count),
  };
}

/** Shortens the merged survey of one token's routers. The sessions of the lines that it drops are still counted. */
export function limitSurvey(survey: readonly SurveyLine[], token: string): SurveyLine[] {
  const movable = survey.filter(({ reason }) => reason === "movable");
  const blocked = survey.filter(({ reason }) => reason !== "movable").sort((a, b) => b.count - a.count);
  const dropped = blocked.splice(MAX_SURVEY_LINES);
  if (dropped.length === 0) return [...movable, ...blocked];

  const count = dropped.reduce((sum, line) => sum + line.count, 0);
  return [...movable, ...blocked, { reason: "other", text: `cannot move, on a router with token ${token}`, count }];
}
