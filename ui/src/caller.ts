// Who is signed in. Pages only hide what the role may not do: the managers enforce it.

import { createContext } from "preact";
import { useContext } from "preact/hooks";

import { OperatorRole } from "#proto/access";
import type { GetCallerResponse } from "#proto/operator";
import { stackName } from "./paths";

export const CallerContext = createContext<GetCallerResponse | undefined>(undefined);

export function useIsAdmin(): boolean {
  return useContext(CallerContext)?.role === OperatorRole.ADMIN;
}

export function useMayDeploy(stack: string): boolean {
  const caller = useContext(CallerContext);
  if (caller?.role !== OperatorRole.ADMIN && caller?.role !== OperatorRole.DEPLOYER) return false;
  return caller.stacks.length === 0 || caller.stacks.includes(stackName(stack));
}
