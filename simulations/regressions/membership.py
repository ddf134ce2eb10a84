"""Regressions of clusters whose nodes come and go."""

from flowactor.simulation.changes import Join, Remove, Reshape, Restart
from flowactor.simulation.faults import (
    Block,
    ClockDrift,
    ClockJump,
    Crash,
    DiskSlow,
    DiskStall,
    Partition,
    SyncError,
)
from flowactor.simulation.orders import Dismiss, Shift, Split, Tune
from flowactor.simulation.scenario import Depth, Scenario, Start, Write
from flowactor.simulation.strike import Strike
from simulations.regressions import Regression, node_scenario, variable_acts
from simulations.workflows import app
from simulations.workloads import INVARIANTS

REPLICA_REPEATS_ITS_PAST = Regression(
    story=(
        "A node that rejoined a group replayed the log, took itself for the owner of a run, and "
        "repeated its steps. Each replica that a node opens now has an incarnation of its own."
    ),
    scenario=node_scenario(
        seed=17,
        acts=(Start(at=1.85, workflow="GivesUp", id="gives-up/1", client=4),),
        changes=(
            Join(node=4, at=1.468),
            Join(node=5, at=1.531),
            Join(node=6, at=2.899, seeds=(2, 1)),
            Remove(node=5, at=4.0),
        ),
        seconds=4.0,
    ),
    depth=Depth.NODE,
    strike=Strike(kind="partition", point=6, seconds=2.365),
)

GROUP_ON_A_FROZEN_NODE = Regression(
    story=(
        "The only replica of a group was on a node that does not recover, but the checker "
        "expected every group to be served. It now looks at all groups, not only at those of "
        "recovered nodes."
    ),
    scenario=node_scenario(
        nodes=1,
        seed=2004,
        changes=(
            Join(node=2, at=1.188),
            Join(node=3, at=1.613, seeds=(1, 2)),
            Dismiss(node=1, group=2, at=1.278),
        ),
        seconds=2.0,
        core=(1, 3),
    ),
    depth=Depth.NODE,
)

LOG_DELETED_LATE_REQUESTS = """
0.6 x=999 1, 0.6 x=998 2, 0.6 x=997 3, 0.6 x=996 4, 0.801 y=1000 3, 0.806 x=1001 4,
0.811 y=1002 2, 0.816 y=1003 2, 0.821 y=1004 1, 0.826 y=1005 1, 0.831 y=1006 1, 0.836 x=1007 2,
0.841 y=1008 4, 0.846 z=1009 4, 0.851 y=1010 3, 0.856 y=1011 4, 0.861 x=1012 1, 0.866 y=1013 3,
0.871 x=1014 4, 0.876 y=1015 4, 0.881 y=1016 3, 0.886 y=1017 1, 0.891 x=1018 4, 0.896 y=1019 3,
0.901 z=1020 1, 0.906 x=1021 2, 0.911 y=1022 3, 0.916 z=1023 3, 0.921 y=1024 2, 0.926 x=1025 4,
0.931 x=1026 3, 0.936 z=1027 4, 0.941 x=1028 2, 0.946 z=1029 2, 0.951 y=1030 2, 0.956 y=1031 1,
0.961 x=1032 2, 0.966 y=1033 2, 0.971 z=1034 2, 0.976 y=1035 3, 0.981 x=1036 3, 0.986 y=1037 2,
0.991 x=1038 2, 0.996 z=1039 4, 1.001 x=1040 1, 1.006 z=1041 4, 1.011 x=1042 3, 1.016 x=1043 3,
1.021 x=1044 3, 1.026 z=1045 1, 1.031 z=1046 1, 1.036 y=1047 4, 1.041 x=1048 2, 1.046 y=1049 3,
1.051 y=1050 4, 1.056 y=1051 3, 1.061 y=1052 3, 1.066 x=1053 3, 1.071 z=1054 2, 1.076 x=1055 1,
1.081 y=1056 2, 1.086 y=1057 4, 1.091 z=1058 2, 1.096 z=1059 3, 3.401 z=1060 4, 3.406 y=1061 3,
3.411 y=1062 2, 3.416 x=1063 2, 3.421 z=1064 4, 3.426 z=1065 4, 3.431 x=1066 4, 3.436 y=1067 1,
3.441 x=1068 2, 3.446 x=1069 2, 3.451 x=1070 2, 3.456 x=1071 1, 3.461 z=1072 2, 3.466 z=1073 1,
3.471 z=1074 4, 3.476 z=1075 3, 3.481 x=1076 3, 3.486 x=1077 3, 3.491 z=1078 1, 3.496 z=1079 1,
3.501 x=1080 2, 3.506 x=1081 4, 3.511 y=1082 3, 3.516 y=1083 1, 3.521 x=1084 1, 3.526 x=1085 1,
3.531 x=1086 4, 3.536 y=1087 2, 3.541 z=1088 4, 3.546 x=1089 1, 3.551 z=1090 2, 3.556 x=1091 1,
3.561 y=1092 2, 3.566 y=1093 3, 3.571 y=1094 2, 3.576 y=1095 2, 3.581 y=1096 4, 3.586 x=1097 3,
3.591 z=1098 1, 3.596 y=1099 1, 3.601 y=1100 1, 3.606 z=1101 1, 3.611 x=1102 1, 3.616 y=1103 1,
3.621 z=1104 2, 3.626 y=1105 4, 3.631 y=1106 4, 3.636 y=1107 3, 3.641 x=1108 2, 3.646 y=1109 4,
3.651 y=1110 4, 3.656 x=1111 2, 3.661 y=1112 2, 3.666 y=1113 2, 3.671 z=1114 2, 3.676 x=1115 3,
3.681 y=1116 2, 3.686 y=1117 1, 3.691 z=1118 3, 3.696 x=1119 3, 6.001 z=1120 3, 6.006 y=1121 2,
6.011 x=1122 1, 6.016 x=1123 4, 6.021 x=1124 2, 6.026 z=1125 3, 6.031 z=1126 1, 6.036 x=1127 3,
6.041 x=1128 2, 6.046 y=1129 4, 6.051 x=1130 2, 6.056 z=1131 2, 6.061 z=1132 4, 6.066 x=1133 4,
6.071 x=1134 2, 6.076 x=1135 4, 6.081 x=1136 4, 6.086 z=1137 4, 6.091 y=1138 2, 6.096 x=1139 3,
6.101 z=1140 2, 6.106 y=1141 1, 6.111 x=1142 3, 6.116 x=1143 1, 6.121 x=1144 4, 6.126 y=1145 2,
6.131 x=1146 3, 6.136 z=1147 3, 6.141 x=1148 2, 6.146 x=1149 2, 6.151 z=1150 2, 6.156 y=1151 1,
6.161 x=1152 2, 6.166 z=1153 3, 6.171 x=1154 4, 6.176 z=1155 4, 6.181 x=1156 3, 6.186 y=1157 2,
6.191 y=1158 4, 6.196 z=1159 1, 6.201 y=1160 2, 6.206 y=1161 1, 6.211 y=1162 4, 6.216 y=1163 1,
6.221 y=1164 3, 6.226 y=1165 3, 6.231 z=1166 4, 6.236 z=1167 1, 6.241 x=1168 2, 6.246 z=1169 3,
6.251 x=1170 1, 6.256 y=1171 4, 6.261 x=1172 2, 6.266 x=1173 3, 6.271 x=1174 2, 6.276 z=1175 3,
6.281 y=1176 1, 6.286 y=1177 3, 6.291 z=1178 3, 6.296 x=1179 3, 8.601 z=1180 2, 8.606 x=1181 3,
8.611 x=1182 2, 8.616 y=1183 3, 8.621 z=1184 2, 8.626 z=1185 4, 8.631 y=1186 3, 8.636 z=1187 1,
8.641 y=1188 3, 8.646 z=1189 1, 8.651 x=1190 4, 8.656 z=1191 3, 8.661 z=1192 1, 8.666 x=1193 4,
8.671 y=1194 1, 8.676 z=1195 2, 8.681 x=1196 4, 8.686 z=1197 4, 8.691 z=1198 1, 8.696 z=1199 1,
8.701 x=1200 3, 8.706 x=1201 4, 8.711 x=1202 3, 8.716 y=1203 2, 8.721 z=1204 3, 8.726 x=1205 3,
8.731 x=1206 3, 8.736 y=1207 4, 8.741 x=1208 1, 8.746 z=1209 2, 8.751 x=1210 1, 8.756 y=1211 1,
8.761 z=1212 3, 8.766 z=1213 4, 8.771 x=1214 4, 8.776 z=1215 4, 8.781 z=1216 1, 8.786 y=1217 2,
8.791 x=1218 1, 8.796 z=1219 4, 8.801 x=1220 1, 8.806 y=1221 3, 8.811 z=1222 4, 8.816 z=1223 2,
8.821 z=1224 2, 8.826 x=1225 1, 8.831 z=1226 2, 8.836 x=1227 4, 8.841 y=1228 1, 8.846 z=1229 4,
8.851 y=1230 1, 8.856 x=1231 2, 8.861 z=1232 3, 8.866 y=1233 2, 8.871 z=1234 1, 8.876 z=1235 1,
8.881 x=1236 3, 8.886 z=1237 1, 8.891 z=1238 2, 8.896 x=1239 1, 11.201 z=1240 4, 11.206 x=1241 2,
11.211 y=1242 2, 11.216 x=1243 3, 11.221 y=1244 3, 11.226 z=1245 3, 11.231 x=1246 1,
11.236 z=1247 4, 11.241 z=1248 2, 11.246 y=1249 2, 11.251 y=1250 2, 11.256 x=1251 2,
11.261 x=1252 2, 11.266 z=1253 2, 11.271 x=1254 4, 11.276 x=1255 2, 11.281 y=1256 2,
11.286 y=1257 4, 11.291 z=1258 3, 11.296 y=1259 1, 11.301 y=1260 4, 11.306 x=1261 1,
11.311 z=1262 1, 11.316 x=1263 1, 11.321 z=1264 2, 11.326 z=1265 3, 11.331 z=1266 3,
11.336 z=1267 2, 11.341 z=1268 3, 11.346 y=1269 4, 11.351 y=1270 1, 11.356 z=1271 4,
11.361 z=1272 4, 11.366 y=1273 4, 11.371 z=1274 3, 11.376 x=1275 4, 11.381 y=1276 4,
11.386 y=1277 1, 11.391 x=1278 2, 11.396 z=1279 3, 11.401 z=1280 4, 11.406 x=1281 3,
11.411 y=1282 2, 11.416 z=1283 2, 11.421 x=1284 2, 11.426 y=1285 3, 11.431 y=1286 2,
11.436 y=1287 2, 11.441 z=1288 4, 11.446 z=1289 2, 11.451 x=1290 4, 11.456 y=1291 1,
11.461 x=1292 4, 11.466 z=1293 2, 11.471 y=1294 1, 11.476 z=1295 4, 11.481 y=1296 4,
11.486 x=1297 3, 11.491 x=1298 1, 11.496 y=1299 3
"""
LOG_DELETED_LATE = Regression(
    story=(
        "A member read late that it had once been removed, and deleted its log; the leader "
        "ignored its rejections as outdated. An answer from a later round now shows that the log "
        "was deleted."
    ),
    scenario=node_scenario(
        seed=70031,
        acts=(
            Start(at=0.319, workflow="Payment", id="payment/1", arguments=(4200,), client=3),
            *variable_acts(LOG_DELETED_LATE_REQUESTS),
        ),
        faults=(
            ClockDrift(node=3, rate=2.0, at=0.0),
            ClockDrift(node=1, rate=1.4, at=0.0),
            Crash(node=4, at=0.084, until=3.458),
            Partition(sides=((1,), (2, 3, 4, 5)), at=0.8, until=1.958),
            DiskStall(node=1, at=0.8, until=2.258),
            Crash(node=3, at=1.552, until=1.614),
            Crash(node=3, at=1.858, until=3.3),
            Partition(sides=((3,), (1, 2, 4, 5)), at=3.4, until=4.841),
            DiskStall(node=3, at=3.4, until=5.141),
            Crash(node=1, at=4.741, until=5.9),
            Partition(sides=((1,), (2, 3, 4, 5)), at=6.0, until=7.513),
            Crash(node=3, at=7.413, until=8.5),
            Partition(sides=((1,), (2, 3, 4, 5)), at=8.6, until=10.182),
            Crash(node=3, at=10.082, until=11.1),
            Partition(sides=((1,), (2, 3, 4, 5)), at=11.2, until=12.837),
            DiskStall(node=1, at=11.2, until=13.137),
        ),
        changes=(
            Join(node=5, at=0.475, seeds=(3, 4)),
            Remove(node=3, at=1.455),
            Join(node=4, at=2.128, seeds=(2, 1)),
            Remove(node=4, at=2.735),
            Tune(settings=(("replace_after_seconds", 2),), at=3.352),
            Shift(group=2, at=4.632, every=1),
            Split(group=2, at=4.637),
            Split(group=2, at=5.084),
        ),
        seconds=20.0,
        invariants=INVARIANTS,
        sockets=True,
        deviations=frozenset(
            {1369, 4560, 6341, 8256, 11699, 12534, 15112, 16808, 17151, 17366, 17680, 18313, 18441}
        ),
    ),
    depth=Depth.NODE,
    strike=Strike(kind="partition", point=26, seconds=0.581),
)

REMOVED_NODE_ASKS_TWICE = Regression(
    story=(
        "A removed node asked for votes twice before the leader's answer reached it, and the "
        "checker expected a second answer. It now ignores requests that were made before the "
        "answer could arrive."
    ),
    scenario=node_scenario(
        nodes=5,
        seed=60134,
        faults=(
            Crash(node=6, at=0.0),
            Block(source=3, target=4, at=4.0, until=4.3),
            Partition(sides=((5,), (1, 2, 3, 4, 6)), at=1.0),
            Partition(sides=((4,), (1, 2, 3, 5, 6)), at=4.7, until=5.0),
            Partition(sides=((2,), (1, 3, 4, 5, 6)), at=5.0, until=6.0),
        ),
        changes=(Join(node=6, at=3.366, seeds=(1, 2)), Split(group=1, at=4.302)),
        seconds=7.0,
    ),
    depth=Depth.NODE,
)

JOINING_NODE_FOLLOWS_AN_OLD_LEADER = Regression(
    story=(
        "A joining node heard a former leader once, and waited for it for ever. A node that has "
        "not heard its leader recently now asks its peers."
    ),
    scenario=node_scenario(
        nodes=1,
        seed=40028,
        faults=(Crash(node=5, at=2.8, until=5.8), SyncError(node=1, at=6.0)),
        changes=(
            Join(node=5, at=2.712, seeds=(1, 2)),
            Join(node=3, at=2.826),
            Join(node=4, at=4.75),
            Join(node=2, at=6.755, seeds=(1, 3)),
        ),
        seconds=7.0,
        sockets=True,
    ),
    depth=Depth.NODE,
)

REPLICA_OPENED_DURING_SHUTDOWN = Regression(
    story=(
        "A replica was created while its node shut down, and was opened after the nursery had "
        "closed. It is now opened when the node starts again."
    ),
    scenario=node_scenario(
        nodes=1,
        seed=20000,
        acts=(Write(at=2.47, name="z", value=1233, client=4),),
        faults=(
            DiskSlow(node=2, seconds=0.4, at=0.0),
            Crash(node=2, at=0.2, until=0.7),
            Crash(node=3, at=0.0),
            DiskSlow(node=2, seconds=0.5, at=2.268),
        ),
        changes=(
            Join(node=2, at=0.346, seeds=(1, 3)),
            Join(node=3, at=0.445, seeds=(1, 2)),
            Restart(node=2, at=1.394, until=1.846),
            Remove(node=2, at=1.758),
        ),
        seconds=4.0,
    ),
    depth=Depth.NODE,
)

WRITE_HIDDEN_IN_A_SNAPSHOT = Regression(
    story=(
        "A snapshot hid from a node that its client's write was applied. The session expired, and "
        "the client repeated the write in a new one. The node now reports an unknown outcome."
    ),
    scenario=Scenario(
        app=app,
        seed=420,
        acts=(
            *variable_acts("1.0 x~11 4, 3.0 y=15 4"),
            Start(
                at=0.0,
                workflow="Timers",
                id="timers/1",
                arguments=([n * 37 % 50 / 10 for n in range(50)],),
            ),
        ),
        faults=(ClockJump(node=2, seconds=3645.0, at=0.0),),
        changes=(
            Reshape(voters=(1, 2), at=2.685, until=2.868, alone=True),
            Reshape(voters=(2,), at=3.941, until=4.073, at_once=True),
        ),
        seconds=5.0,
        healing_seconds=90.0,
        direct_messages=1,
    ),
)
