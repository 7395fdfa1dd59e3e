/** The cases of the gRPC protocol and of {@code mqadmin}. The system property {@code endpoint} is the gRPC address. */
public final class GrpcSuite {
    private GrpcSuite() {
    }

    public static void main(String[] arguments) {
        Suite.run(arguments, suite -> {
            // The longest waits come first.
            GrpcTypes.addTo(suite);
            GrpcReceives.addTo(suite);
            GrpcLite.addTo(suite);
            GrpcSends.addTo(suite);
            GrpcSessions.addTo(suite);
            GroupSettings.addTo(suite);
            Commands.addTo(suite);
        });
    }
}
