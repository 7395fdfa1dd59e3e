import com.google.re2j.Pattern;
import com.google.re2j.PatternSyntaxException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.List;
import java.util.stream.Collectors;

/**
 * Writes the results of RE2/J into a table of patterns: {@code java -cp re2j-1.8.jar RecordMatches.java FILE}.
 *
 * <p>Tabs separate the fields. The first line has names. Each other line has a pattern, and gets an arrow and the names
 * that the pattern matches, or INVALID.
 */
final class RecordMatches {
    private RecordMatches() {
    }

    public static void main(String[] args) throws Exception {
        Path file = Path.of(args[0]);
        List<String> lines = Files.readAllLines(file);
        String[] names = lines.get(0).split("\t");
        for (int at = 1; at < lines.size(); at++) {
            String pattern = lines.get(at).split("\t")[0];
            lines.set(at, pattern + "\t=>" + matches(pattern, names));
        }
        Files.write(file, lines);
    }

    private static String matches(String pattern, String[] names) {
        try {
            return Arrays.stream(names).filter(Pattern.compile(pattern)::matches).map(name -> "\t" + name)
                .collect(Collectors.joining());
        } catch (PatternSyntaxException invalid) {
            return "\tINVALID";
        }
    }
}
