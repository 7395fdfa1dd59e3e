import java.util.List;
import java.util.TreeMap;

/** The attributes of consumer groups, as {@code mqadmin updateSubGroup} sets them. */
final class GroupSettings {
    private GroupSettings() {
    }

    static void addTo(Suite suite) {
        suite.add("group.attributes", c -> {
            MqAdmin.topic(c, "LITE", 1);
            update(c, "created", "+lite.bind.topic=" + c.topic + ",+lite.sub.model=Exclusive,+priority.factor=40");
            update(c, "extended", "+lite.sub.client.quota=5000,+lite.sub.client.max.event.cnt=50,+lite.sub.reset.offset.exclusive=true");
            MqAdmin.group(c, "-r", "3");
            seeAttributes(c, "after another option");
            update(c, "reduced", "-lite.sub.model,-lite.sub.client.max.event.cnt");
            update(c, "set to a default", "+priority.factor=100");
            update(c, "wildcard", "+lite.sub.wildcard=true");
        });
        suite.add("group.invalid-attributes", c -> {
            MqAdmin.group(c);
            for (String attributes : List.of("+unknown=1", "+priority.factor=101", "+lite.sub.model=Both", "-priority.factor",
                "+lite.sub.reset.offset.exclusive=yes", "+lite.sub.client.quota=-1", "+lite.sub.client.quota=20000")) {
                c.see(attributes, MqAdmin.updateGroup(c, c.group, "--attributes=" + attributes).failed() ? "rejected" : "accepted");
            }
        });
    }

    private static void update(Case c, String name, String attributes) throws Exception {
        MqAdmin.group(c, "--attributes=" + attributes);
        seeAttributes(c, name);
    }

    private static void seeAttributes(Case c, String name) throws Exception {
        c.see(name, new TreeMap<>(c.admin.examineSubscriptionGroupConfig(c.broker, c.group).getAttributes()));
    }
}
