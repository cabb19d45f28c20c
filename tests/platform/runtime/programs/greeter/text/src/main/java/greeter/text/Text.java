package greeter.text;

public final class Text {
    public static String greeting() {
        return "你好";
    }
}
