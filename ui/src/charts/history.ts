import type { GetHistoryResponse } from "#proto/history";
import { api } from "../api";
import { useQuery, type Query } from "../live";
import { useWindow } from "./window";

export type HistoryQuery = Query<GetHistoryResponse>;

/** Follows the page's window of a stack, a service (`stack/name` or an id), a node, or else the cluster. */
export function useHistory(of: { stack?: string; service?: string; node?: string }): HistoryQuery {
  const { seconds, refreshMs } = useWindow();
  return useQuery(api.history.getHistory, { ...of, window: { seconds: BigInt(seconds) } }, refreshMs);
}
