import "./style/tokens.css";
import "./style/base.css";
import "./style/shell.css";
import "./style/components.css";

import { render } from "preact";

import { App } from "./app";
import { startRouter } from "./router";
import { startSession } from "./session";

startSession();
startRouter();
render(<App />, document.getElementById("app") ?? document.body);
