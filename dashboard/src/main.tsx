import { render } from "preact";
import { App } from "./app.tsx";
import { watchKey } from "./live/key.ts";
import { startTicker } from "./live/ticker.ts";
import { startRouter } from "./router.ts";
import { startTheme } from "./ui/theme.ts";
import "uplot/dist/uPlot.min.css";
import "./styles/base.css";
import "./styles/parts.css";
import "./styles/overview.css";
import "./styles/resource.css";
import "./styles/editor.css";
import "./styles/usage.css";
import "./styles/cluster.css";

startTheme();
startRouter();
startTicker();
watchKey();

const root = document.getElementById("app");
if (root) render(<App />, root);
