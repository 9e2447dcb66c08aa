// The cluster's problems, which every page shows in some way. The shell asks for them once.

import { createContext } from "preact";
import { useContext, useMemo } from "preact/hooks";

import type { ListProblemsResponse } from "#proto/problem";
import { api } from "./api";
import { useQuery, type Query } from "./live";
import { Outages } from "./outages";

const EVERY_MS = 3000;
/** For the title of a hidden tab. Browsers wake such a tab no more often. */
const HIDDEN_EVERY_MS = 60_000;

export interface Problems extends Query<ListProblemsResponse> {
  outages: Outages;
}

export const ProblemsContext = createContext<Problems>({ outages: new Outages() });

/** Used once. */
export function useProblemsQuery(): Problems {
  const { data, error } = useQuery(api.problems.listProblems, {}, EVERY_MS, HIDDEN_EVERY_MS);
  return useMemo(() => ({ data, error, outages: new Outages(data?.problems) }), [data, error]);
}

export function useOutages(): Outages {
  return useContext(ProblemsContext).outages;
}
